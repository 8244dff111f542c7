//! Commands that return JSON text: JSON.GET and JSON.MGET.

use std::borrow::Cow;
use std::collections::HashSet;

use smallvec::SmallVec;
use tsubame_base::protocol::Args;
use tsubame_json::{BYTES_MAX, Budget, Error, Format, Path, Value, write_string};

use super::access::{PathArg, budgeted, read};
use super::{KEY, PATH, READ};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, KeySpec};

static GET: CommandSpec = CommandSpec {
    name: "json.get",
    summary: "Returns the values at one or more paths as JSON.",
    args: &[
        KEY,
        Arg::string("indent").token("INDENT").optional(),
        Arg::string("newline").token("NEWLINE").optional(),
        Arg::string("space").token("SPACE").optional(),
        PATH.optional().multiple(),
    ],
    run: budgeted!(get),
    ..READ
};

static MGET: CommandSpec = CommandSpec {
    name: "json.mget",
    summary: "Returns the values at a path in one or more keys as JSON.",
    arity: Arity::AtLeast(3),
    keys: &[KeySpec::range(1, -2, 1).read_only()],
    args: &[KEY.multiple(), PATH],
    run: budgeted!(mget),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&GET, &MGET];

/// Leaves room for the brackets and the path around the longest document.
const REPLY_BYTES_MAX: usize = BYTES_MAX + (1 << 20);

type Paths<'a> = SmallVec<[PathArg<'a>; 2]>;

fn get(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let (paths, format) = parse_options(args, cx.reply.is_resp3())?;
    let Some(document) = read(&mut cx.ks, args.at(1), budget)? else {
        cx.reply.null();
        return Ok(());
    };
    let text = match paths[..] {
        [] => render(&Path::parse(b".")?, true, document.root(), budget)?,
        [path] => render(&path.parse(budget)?, path.is_legacy(), document.root(), budget)?,
        _ => Some(render_several(&paths, document.root(), budget)?.into()),
    };
    let text = text.ok_or_else(|| paths[0].missing(""))?;
    if format == Format::default() {
        cx.reply.bulk(&text);
    } else {
        cx.reply.bulk(&format.apply(&text, budget)?);
    }
    Ok(())
}

fn mget(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let (last, start) = (args.len() - 1, cx.reply.len());
    let path = PathArg::at(args, last);
    let (is_legacy, path) = (path.is_legacy(), path.parse(budget)?);
    cx.reply.array(last - 1);
    for index in 1..last {
        let document = read(&mut cx.ks, args.at(index), budget).ok().flatten();
        let text = document.map(|document| render(&path, is_legacy, document.root(), budget));
        match text.transpose()?.flatten() {
            Some(text) => cx.reply.bulk(&text),
            None => cx.reply.null(),
        }
        check_reply_len(cx.reply.len() - start)?;
    }
    Ok(())
}

/// Refuses a reply that repeats values until it could exhaust the memory.
pub(super) fn check_reply_len(len: usize) -> Result<(), Error> {
    if len > REPLY_BYTES_MAX { Err(Error::TooLong) } else { Ok(()) }
}

/// Options and paths may come in any order.
fn parse_options<'a>(
    args: &Args<'a>,
    is_resp3: bool,
) -> Result<(Paths<'a>, Format<'a>), CommandError> {
    let (mut paths, mut format) = (Paths::new(), Format::default());
    let mut rest = (2..args.len()).map(|index| args.at(index));
    while let Some(arg) = rest.next() {
        let is = |option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
        let mut value = || rest.next().ok_or_else(|| CommandError::WrongArity(GET.name.to_owned()));
        if is("indent") {
            format.indent = value()?;
        } else if is("newline") {
            format.newline = value()?;
        } else if is("space") {
            format.space = value()?;
        } else if is("format") {
            if !is_resp3 {
                return Err(CommandError::err("FORMAT argument is not supported on RESP2"));
            } else if !value()?.eq_ignore_ascii_case(b"string") {
                return Err(CommandError::err("wrong reply format"));
            }
        } else if !is("noescape") {
            paths.push(PathArg(arg));
        }
    }
    Ok((paths, format))
}

/// Returns an array of all matches, or the first match if `is_legacy` is set.
fn render<'d>(
    path: &Path<'_>,
    is_legacy: bool,
    root: Value<'d>,
    budget: &mut Budget,
) -> Result<Option<Cow<'d, [u8]>>, Error> {
    let matches = path.select(root, budget)?;
    if is_legacy {
        let Some(value) = matches.values().next() else { return Ok(None) };
        budget.charge_copy(value.text_len())?;
        return Ok(Some(value.to_text()));
    }
    let len = matches.values().fold(2_usize, |len, value| len.saturating_add(value.text_len() + 1));
    budget.charge_copy(len)?;
    check_reply_len(len)?;
    let mut text = Vec::with_capacity(len);
    text.push(b'[');
    for value in matches.values() {
        value.write(&mut text);
        text.push(b',');
    }
    text.pop_if(|last| *last == b',');
    text.push(b']');
    Ok(Some(text.into()))
}

/// Returns an object with a member per path. The values are arrays unless all paths are legacy.
fn render_several(
    paths: &[PathArg<'_>],
    root: Value<'_>,
    budget: &mut Budget,
) -> Result<Vec<u8>, CommandError> {
    let is_legacy = paths.iter().all(|path| path.is_legacy());
    let (mut text, mut seen) = (Vec::new(), HashSet::new());
    for path in paths.iter().filter(|path| seen.insert(path.0)) {
        let value = render(&path.parse(budget)?, is_legacy, root, budget)?;
        text.push(if text.is_empty() { b'{' } else { b',' });
        write_string(&mut text, path.0);
        text.push(b':');
        text.extend_from_slice(&value.ok_or_else(|| path.missing_verbatim(""))?);
        check_reply_len(text.len())?;
    }
    text.push(b'}');
    Ok(text)
}
