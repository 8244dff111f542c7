//! Typed commands.
//!
//! Each command exists in two forms: a method of [`Client`](crate::Client) that can be awaited, and
//! a function in this module for use in batches, transactions and the cache. Blocking commands are
//! methods of [`Blocking`](crate::Blocking) instead of `Client`.
//!
//! The source files, one per command group, are generated from `data/typed.txt`.

mod arrays;
mod cluster;
mod connection;
mod geo;
mod hashes;
mod hyperloglog;
mod json;
mod keys;
mod lists;
mod probabilistic;
mod scripts;
mod search;
mod server;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod time_series;
mod vector_sets;

pub use arrays::*;
pub use cluster::*;
pub use connection::*;
pub use geo::*;
pub use hashes::*;
pub use hyperloglog::*;
pub use json::*;
pub use keys::*;
pub use lists::*;
pub use probabilistic::*;
pub use scripts::*;
pub use search::*;
pub use server::*;
pub use sets::*;
pub use sorted_sets::*;
pub use streams::*;
pub use strings::*;
pub use time_series::*;
pub use vector_sets::*;

pub use crate::request::wait::{wait, waitaof};

/// [`Client::cmd`](crate::Client::cmd) as a detached command, for batches and transactions.
///
/// ```
/// # tsubame_client_testing::with_server(async |client| {
/// let mut batch = client.batch();
/// let n = batch.push(tsubame_client::commands::cmd("INCR").key("n").as_::<i64>());
/// assert_eq!(batch.run().await.take(n)?, 1);
/// # Ok(()) });
/// ```
pub fn cmd(name: &str) -> crate::Command<crate::Value, crate::RawKind> {
    crate::Command::new(crate::request::Request::raw(name), crate::Detached)
}

/// Declares commands as `NAME function(argument: form, …) -> Reply;`. A command with options ends
/// in `-> Reply, Kind;`.
///
/// An argument that accepts one value or a list is written `form<M>`, where `M` is an inferred type
/// parameter of the function (see [`Args`](crate::Args)). The forms are:
///
/// * `key`, `arg`: one key or argument.
/// * `keys`, `args`: any number of keys or arguments.
/// * `pairs`, `triples`: groups of two or three arguments.
/// * `keyed`, `keyed_triples`: pairs or triples whose first element is a key.
/// * `keys_n`, `args_n`, `keyed_n`: like `keys`, `args` and `keyed`, preceded by their count.
/// * `fields`, `fields_pairs`: `FIELDS`, a count, and then arguments or pairs.
/// * `streams`: pairs of key and ID, written as `STREAMS`, all keys and then all IDs.
/// * `group`: one argument preceded by `GROUP`.
/// * `milliseconds`, `seconds`, `decimal_seconds`, `ex`, `ttl`: a relative time, written by the
///   `Request` method of that name.
/// * `unix_s`, `unix_ms`: an absolute time, written likewise.
/// * `block`: `milliseconds` preceded by `BLOCK`.
/// * `expiry`: [`ExpiryOptions`](crate::ExpiryOptions).
/// * `after_options`: one argument that the command's options must precede.
/// * `filter`, `items`: any number of arguments preceded by `FILTER` or `ITEMS`.
/// * `trim`: a [`Trim`](crate::streams::Trim).
///
/// Options are inserted before a `streams`, `filter`, `items`, `expiry` or `after_options`
/// argument, and otherwise appended.
macro_rules! commands {
    ($(
        $(#[doc = $doc:literal])+
        $info:ident $name:ident $(<$($many:ident),+>)?
            ($($arg:ident: $form:ident $(<$of:ident>)?),* $(,)?) -> $reply:ty $(, $kind:ident)?;
    )*) => {
        $(
            $crate::commands::function! {
                concat!("[`Client::", stringify!($name), "`](crate::Client::", stringify!($name),
                    ") as a detached command, for batches, transactions and the cache.");
                $info $name $(<$($many),+>)? ($($arg: $form $(<$of>)?),*) -> $reply $(, $kind)?
            }
        )*

        impl $crate::Client {
            $(
                $(#[doc = $doc])+
                pub fn $name $(<$($many),+>)? (
                    &self,
                    $($arg: $crate::commands::form_type!($form $($of)?)),*
                ) -> $crate::Command<$reply, $crate::commands::kind_type!($($kind)?), &$crate::Client> {
                    $crate::Command::new($name($($arg),*).detach(), self)
                }
            )*
        }
    };
}

/// Like [`commands`], but declares blocking commands as methods of [`Blocking`](crate::Blocking).
macro_rules! blocking_commands {
    ($(
        $(#[doc = $doc:literal])+
        $info:ident $name:ident $(<$($many:ident),+>)?
            ($($arg:ident: $form:ident $(<$of:ident>)?),* $(,)?) -> $reply:ty $(, $kind:ident)?;
    )*) => {
        $(
            $crate::commands::function! {
                concat!("[`Blocking::", stringify!($name), "`](crate::Blocking::", stringify!($name),
                    ") as a detached command. It does not block inside a transaction.");
                $info $name $(<$($many),+>)? ($($arg: $form $(<$of>)?),*) -> $reply $(, $kind)?
            }
        )*

        impl $crate::Blocking<'_> {
            $(
                $(#[doc = $doc])+
                pub fn $name $(<$($many),+>)? (
                    &self,
                    $($arg: $crate::commands::form_type!($form $($of)?)),*
                ) -> $crate::Command<$reply, $crate::commands::kind_type!($($kind)?), Self> {
                    $crate::Command::new($name($($arg),*).detach(), self.clone())
                }
            )*
        }
    };
}

/// Defines the free function for one command.
macro_rules! function {
    ($doc:expr; $info:ident $name:ident $(<$($many:ident),+>)?
     ($($arg:ident: $form:ident $(<$of:ident>)?),*) -> $reply:ty $(, $kind:ident)?) => {
        #[doc = $doc]
        pub fn $name $(<$($many),+>)? (
            $($arg: $crate::commands::form_type!($form $($of)?)),*
        ) -> $crate::Command<$reply, $crate::commands::kind_type!($($kind)?)> {
            #[allow(unused_mut, reason = "some commands take no arguments")]
            let mut request = $crate::request::Request::new(&$crate::table::known::$info);
            $($crate::commands::push_form!(request, $arg, $form);)*
            $crate::Command::new(request, $crate::Detached)
        }
    };
}

macro_rules! kind_type {
    () => {
        $crate::Plain
    };
    ($kind:ident) => {
        $kind
    };
}

macro_rules! form_type {
    (pairs $m:ident) => { impl $crate::Tuples<2, $m> };
    (keyed $m:ident) => { impl $crate::Tuples<2, $m> };
    (keyed_n $m:ident) => { impl $crate::Tuples<2, $m> };
    (fields_pairs $m:ident) => { impl $crate::Tuples<2, $m> };
    (streams $m:ident) => { impl $crate::Tuples<2, $m> };
    (triples $m:ident) => { impl $crate::Tuples<3, $m> };
    (keyed_triples $m:ident) => { impl $crate::Tuples<3, $m> };
    (expiry $m:ident) => { impl $crate::ExpiryOptions<$m> };
    (block) => { impl $crate::Milliseconds };
    (milliseconds) => { impl $crate::Milliseconds };
    (seconds) => { impl $crate::Seconds };
    (decimal_seconds) => { impl $crate::Seconds };
    (ex) => { impl $crate::Seconds };
    (ttl) => { impl $crate::Seconds };
    (unix_s) => { impl $crate::Timestamp };
    (unix_ms) => { impl $crate::Timestamp };
    (vector) => { &[f32] };
    (trim) => { $crate::streams::Trim };
    ($form:ident $m:ident) => { impl $crate::Args<$m> };
    ($($form:ident)?) => { impl $crate::Arg };
}

macro_rules! push_form {
    ($request:ident, $arg:ident, key) => {
        $request.key($arg)
    };
    ($request:ident, $arg:ident $(, arg)?) => {
        $request.arg($arg)
    };
    ($request:ident, $arg:ident, keys) => {
        $crate::Args::each($arg).for_each(|key| $request.key(key))
    };
    ($request:ident, $arg:ident, args) => {
        $crate::Args::each($arg).for_each(|arg| $request.arg(arg))
    };
    ($request:ident, $arg:ident, keys_n) => {
        let all: Vec<_> = $crate::Args::each($arg).collect();
        $request.arg(all.len());
        all.into_iter().for_each(|key| $request.key(key));
    };
    ($request:ident, $arg:ident, args_n) => {
        let all: Vec<_> = $crate::Args::each($arg).collect();
        $request.arg(all.len());
        all.into_iter().for_each(|arg| $request.arg(arg));
    };
    ($request:ident, $arg:ident, pairs) => {
        $crate::Tuples::each($arg).for_each(|pair| $request.parts($crate::Tuple::parts(&pair)))
    };
    ($request:ident, $arg:ident, keyed) => {
        $crate::Tuples::each($arg).for_each(|pair| $request.keyed($crate::Tuple::parts(&pair)))
    };
    ($request:ident, $arg:ident, keyed_n) => {
        let all: Vec<_> = $crate::Tuples::each($arg).collect();
        $request.arg(all.len());
        all.into_iter().for_each(|pair| $request.keyed($crate::Tuple::parts(&pair)));
    };
    ($request:ident, $arg:ident, fields) => {
        $request.arg("FIELDS");
        $crate::commands::push_form!($request, $arg, args_n);
    };
    ($request:ident, $arg:ident, fields_pairs) => {
        let all: Vec<_> = $crate::Tuples::each($arg).collect();
        $request.arg("FIELDS");
        $request.arg(all.len());
        all.into_iter().for_each(|pair| $request.parts($crate::Tuple::parts(&pair)));
    };
    ($request:ident, $arg:ident, triples) => {
        $crate::Tuples::each($arg).for_each(|triple| $request.parts($crate::Tuple::parts(&triple)))
    };
    ($request:ident, $arg:ident, keyed_triples) => {
        for triple in $crate::Tuples::each($arg) {
            let [key, second, third] = $crate::Tuple::parts(&triple);
            $request.key_ref(key);
            $request.parts([second, third]);
        }
    };
    ($request:ident, $arg:ident, streams) => {
        $request.mark_options();
        $request.arg("STREAMS");
        let all: Vec<_> = $crate::Tuples::each($arg).collect();
        all.iter().for_each(|stream| $request.key_ref($crate::Tuple::parts(&stream)[0]));
        all.iter().for_each(|stream| $request.parts([$crate::Tuple::parts(&stream)[1]]));
    };
    ($request:ident, $arg:ident, after_options) => {
        $request.mark_options();
        $request.arg($arg);
    };
    ($request:ident, $arg:ident, filter) => {
        $request.mark_options();
        $request.arg("FILTER");
        $crate::commands::push_form!($request, $arg, args);
    };
    ($request:ident, $arg:ident, items) => {
        $request.mark_options();
        $request.arg("ITEMS");
        $crate::commands::push_form!($request, $arg, args);
    };
    ($request:ident, $arg:ident, trim) => {
        $arg.write(&mut $request)
    };
    ($request:ident, $arg:ident, vector) => {
        let bytes: Vec<u8> = $arg.iter().flat_map(|component| component.to_le_bytes()).collect();
        $request.arg("FP32");
        $request.arg(bytes);
    };
    ($request:ident, $arg:ident, reduce) => {
        $request.arg("REDUCE");
        $request.arg($arg);
    };
    ($request:ident, $arg:ident, element) => {
        $request.arg("ELE");
        $request.arg($arg);
    };
    ($request:ident, $arg:ident, group) => {
        $request.arg("GROUP");
        $request.arg($arg);
    };
    ($request:ident, $arg:ident, block) => {
        $request.arg("BLOCK");
        $request.milliseconds($arg);
    };
    ($request:ident, $arg:ident, expiry) => {
        $request.mark_options();
        $crate::ExpiryOptions::for_each_option($arg, |option| $request.parts([option]));
    };
    ($request:ident, $arg:ident, $time:ident) => {
        $request.$time($arg)
    };
}

/// Declares a command kind and its option methods, as `method(arguments) => "WORD";`. Each method
/// adds the optional keyword and then its arguments. An argument may name its form, as in
/// [`commands`]. The default is `arg`.
macro_rules! options {
    ($(#[doc = $kind_doc:literal])+ $kind:ident;
     $($(#[doc = $doc:literal])+ $name:ident($($arg:ident $(: $form:ident)?),*)
        => $($word:literal)?;)*) => {
        $(#[doc = $kind_doc])+
        #[derive(Debug)]
        pub enum $kind {}

        impl<T, E> $crate::Command<T, $kind, E> {
            $(
                $(#[doc = $doc])+
                pub fn $name(mut self, $($arg: $crate::commands::form_type!($($form)?)),*) -> Self {
                    self.request.option(|request| {
                        $(request.arg($word);)?
                        $($crate::commands::push_form!(request, $arg $(, $form)?);)*
                    });
                    self
                }
            )*
        }
    };
}

pub(crate) use {blocking_commands, commands, form_type, function, kind_type, options, push_form};
