//! Commands that change scalars: JSON.NUMINCRBY, JSON.NUMMULTBY, JSON.NUMPOWBY, JSON.STRAPPEND and
//! JSON.TOGGLE. As in Redis, an invalid operand is reported only if the path selects a value for
//! it.

use tsubame_base::protocol::Args;
use tsubame_json::{Budget, Document, Error, Kind, Operation};
use tsubame_storage::keyspace::KeyEvent;

use super::access::{PathArg, budgeted, parse_operand, reply_each, update_each, wrong_value_type};
use super::divergence::wraps_around;
use super::inspect::write_number;
use super::{GROW, KEY, PATH, WRITE};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx};

const ARITHMETIC: CommandSpec =
    CommandSpec { arity: Arity::AtLeast(4), args: &[KEY, PATH, Arg::double("value")], ..WRITE };

static NUMINCRBY: CommandSpec = CommandSpec {
    name: "json.numincrby",
    event: Some(KeyEvent::JsonNumincrby),
    summary: "Adds a value to the numbers at a path.",
    run: budgeted!(|cx, args, budget| calculate(cx, args, Operation::Add, budget)),
    ..ARITHMETIC
};

static NUMMULTBY: CommandSpec = CommandSpec {
    name: "json.nummultby",
    event: Some(KeyEvent::JsonNummultby),
    summary: "Multiplies the numbers at a path by a value.",
    run: budgeted!(|cx, args, budget| calculate(cx, args, Operation::Multiply, budget)),
    ..ARITHMETIC
};

static NUMPOWBY: CommandSpec = CommandSpec {
    name: "json.numpowby",
    event: Some(KeyEvent::JsonNumpowby),
    summary: "Raises the numbers at a path to a power.",
    run: budgeted!(|cx, args, budget| calculate(cx, args, Operation::Power, budget)),
    ..ARITHMETIC
};

static STRAPPEND: CommandSpec = CommandSpec {
    name: "json.strappend",
    event: Some(KeyEvent::JsonStrappend),
    summary: "Appends a JSON string to the strings at a path.",
    arity: Arity::AtLeast(3),
    args: &[KEY, PATH.optional(), Arg::string("value")],
    run: budgeted!(strappend),
    ..GROW
};

static TOGGLE: CommandSpec = CommandSpec {
    name: "json.toggle",
    event: Some(KeyEvent::JsonToggle),
    summary: "Negates the booleans at a path.",
    since: "2.0.0",
    arity: Arity::AtLeast(3),
    args: &[KEY, PATH],
    run: budgeted!(toggle),
    ..GROW
};

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&NUMINCRBY, &NUMMULTBY, &NUMPOWBY, &STRAPPEND, &TOGGLE];

fn calculate(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    operation: Operation,
    budget: &mut Budget,
) -> CommandResult {
    let (path, operand) = (PathArg::at(args, 2), deferred_operand(args.at(3), budget)?);
    let operand = operand.map(|operand| operand.root().as_number());
    let results = update_each(cx, args, (path, Kind::Number), budget, |editor, location| {
        let operand =
            operand.clone()?.ok_or_else(|| CommandError::Raw("bad input number".to_owned()))?;
        let old = editor.get(location)?.root().as_number().expect("the value is a number");
        let new = old.apply(operation, operand)?;
        editor.budget.differs_from_redis |= wraps_around(old, operand, new);
        editor.set(location, &new.into())?;
        Ok(new)
    })?;
    if cx.reply.is_resp3() {
        let all = PathArg(b"$");
        return reply_each(
            cx,
            all,
            results,
            || all.missing(""),
            |cx, new| write_number(&mut cx.reply, new),
        );
    }
    let mut text = Vec::with_capacity(32);
    if path.is_legacy() {
        let last = results.iter().flatten().last();
        last.ok_or_else(|| path.missing(" or does not contains a number"))?.write(&mut text);
    } else {
        text.push(b'[');
        for result in results {
            match result {
                Some(new) => new.write(&mut text),
                None => text.extend_from_slice(b"null"),
            }
            text.push(b',');
        }
        text.pop_if(|last| *last == b',');
        text.push(b']');
    }
    cx.reply.bulk(&text);
    Ok(())
}

fn strappend(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let (path, suffix) = match args.len() {
        3 => (PathArg::DEFAULT, args.at(2)),
        _ => (PathArg::at(args, 2), args.at(3)),
    };
    let suffix = deferred_operand(suffix, budget)?;
    let results = update_each(cx, args, (path, Kind::String), budget, |editor, location| {
        let suffix = suffix.clone()?;
        if suffix.root().kind() != Kind::String {
            return Err(wrong_value_type(
                "string",
                &String::from_utf8_lossy(&suffix.root().to_text()),
            ));
        }
        let new = editor.append_string(location, &suffix)?;
        Ok(new.root().as_string().map_or(0, |string| string.len()))
    })?;
    reply_each(
        cx,
        path,
        results,
        || path.missing(" or not a string"),
        |cx, len| cx.reply.len_int(len),
    )
}

fn toggle(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let path = PathArg::at(args, 2);
    let results = update_each(cx, args, (path, Kind::Boolean), budget, |editor, location| {
        let new = editor.get(location)?.root().as_bool() == Some(false);
        editor.set(location, &new.into())?;
        Ok(new)
    })?;
    let write = |cx: &mut Cx<'_>, new: bool| match path.is_legacy() {
        true => cx.reply.bulk_str(if new { "true" } else { "false" }),
        false => cx.reply.int(new.into()),
    };
    reply_each(cx, path, results, || path.missing(" or not a bool"), write)
}

/// Parses an operand. The inner result holds a syntax error.
fn deferred_operand(text: &[u8], budget: &mut Budget) -> Result<Result<Document, Error>, Error> {
    match parse_operand(text, budget) {
        Err(Error::TooExpensive) => Err(Error::TooExpensive),
        parsed => Ok(parsed),
    }
}
