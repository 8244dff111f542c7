//! Commands that describe values: JSON.TYPE, JSON.STRLEN, JSON.ARRLEN, JSON.ARRINDEX, JSON.OBJLEN,
//! JSON.OBJKEYS, JSON.RESP and JSON.DEBUG.
//!
//! Their replies for a missing key, a missing value and a wrong type are irregular, as in Redis.

use tsubame_base::protocol::{Args, Reply};
use tsubame_json::{Budget, Error, Kind, Number, Numbers, Value};
use tsubame_types::double::format_double;

use super::access::{
    NO_SUCH_KEY, PathArg, budgeted, index_arg, parse_operand, read, type_name, wrong_value_type,
};
use super::get::check_reply_len;
use super::{KEY, PATH, READ};
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, KeySpec, Run,
};

static TYPE: CommandSpec = CommandSpec {
    name: "json.type",
    summary: "Returns the types of the values at a path.",
    run: budgeted!(type_of),
    ..READ
};

static STRLEN: CommandSpec = CommandSpec {
    name: "json.strlen",
    summary: "Returns the lengths in bytes of the strings at a path.",
    run: budgeted!(strlen),
    ..READ
};

static ARRLEN: CommandSpec = CommandSpec {
    name: "json.arrlen",
    summary: "Returns the lengths of the arrays at a path.",
    run: budgeted!(arrlen),
    ..READ
};

static ARRINDEX: CommandSpec = CommandSpec {
    name: "json.arrindex",
    summary: "Returns the first index of a value in the arrays at a path.",
    arity: Arity::AtLeast(4),
    args: &[
        KEY,
        PATH,
        Arg::string("value"),
        Arg::block("range", &[Arg::integer("start"), Arg::integer("stop").optional()]).optional(),
    ],
    run: budgeted!(arrindex),
    ..READ
};

static OBJLEN: CommandSpec = CommandSpec {
    name: "json.objlen",
    summary: "Returns the numbers of members of the objects at a path.",
    run: budgeted!(objlen),
    ..READ
};

static OBJKEYS: CommandSpec = CommandSpec {
    name: "json.objkeys",
    summary: "Returns the names of the members of the objects at a path.",
    run: budgeted!(objkeys),
    ..READ
};

static RESP: CommandSpec = CommandSpec {
    name: "json.resp",
    summary: "Returns the values at a path as nested RESP replies.",
    run: budgeted!(resp),
    ..READ
};

static DEBUG: CommandSpec = CommandSpec {
    name: "json.debug",
    summary: "Groups the JSON debugging subcommands.",
    complexity: "Depends on subcommand.",
    flags: Flags::MODULE,
    keys: &[],
    args: &[],
    subcommands: &[&DEBUG_HELP, &DEBUG_MEMORY],
    ..READ
};

static DEBUG_HELP: CommandSpec = CommandSpec {
    name: "help",
    summary: "Lists the subcommands and their usage.",
    complexity: "O(1)",
    keys: &[],
    args: &[],
    run: Run::Local(help),
    ..READ
};

static DEBUG_MEMORY: CommandSpec = CommandSpec {
    name: "memory",
    summary: "Returns the memory usage in bytes of the values at a path.",
    arity: Arity::AtLeast(3),
    keys: &[KeySpec::at(2).read_only()],
    run: budgeted!(memory),
    ..READ
};

pub(super) static COMMANDS: &[&CommandSpec] =
    &[&TYPE, &STRLEN, &ARRLEN, &ARRINDEX, &OBJLEN, &OBJKEYS, &RESP, &DEBUG];

/// Why a command has no value to describe.
enum Absence {
    /// The key does not exist, and the path is a JSONPath.
    Key,
    /// The key does not exist, and the path is a legacy path.
    LegacyKey,
    /// A legacy path selects nothing.
    Value,
    /// A legacy path selects a value of this other type.
    Type(&'static str),
}

fn type_of(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    if cx.reply.is_resp3() {
        cx.reply.array(1);
    }
    let absence = describe(cx, args, 1, None, budget, |reply, value, _| {
        reply.bulk_str(type_name(value));
        Ok(())
    })?;
    absence.map_or(Ok(()), |_| null(cx))
}

fn strlen(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let absence = describe(cx, args, 1, Some(Kind::String), budget, |reply, value, budget| {
        budget.charge_scan(value.scan_len())?;
        reply.len_int(value.as_string().map_or(0, |string| string.len()));
        Ok(())
    })?;
    absence.map_or(Ok(()), |absence| match absence {
        Absence::Key => Err(NO_SUCH_KEY),
        Absence::LegacyKey => null(cx),
        Absence::Value => Err(PathArg::at(args, 2).missing("")),
        Absence::Type(found) => Err(wrong_value_type("string", found)),
    })
}

fn arrlen(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let absence = describe(cx, args, 1, Some(Kind::Array), budget, write_count)?;
    absence.map_or(Ok(()), |absence| match absence {
        Absence::Key => Err(NO_SUCH_KEY),
        Absence::LegacyKey => null(cx),
        Absence::Value => Err(PathArg::at(args, 2).missing_verbatim("")),
        Absence::Type(_) => Err(PathArg::at(args, 2).missing_verbatim(" or not an array")),
    })
}

fn arrindex(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let wanted = parse_operand(args.at(3), budget)?;
    let (start, stop) = (index_arg(args, 4, 0)?, index_arg(args, 5, 0)?);
    if args.len() > 6 {
        return Err(CommandError::WrongArity(ARRINDEX.name.to_owned()));
    }
    let absence = describe(cx, args, 1, Some(Kind::Array), budget, |reply, array, budget| {
        budget.charge_scan(array.scan_len())?;
        let len = array.count() as i64;
        let start = if start < 0 { len + start } else { start.min(len - 1) }.max(0);
        let stop = if stop <= 0 { len + stop } else { stop };
        let mut found = -1;
        for (index, entry) in (start..stop).zip(array.entries_from(start as usize)) {
            if entry.value.equals(wanted.root(), Numbers::ByTypeAndValue, budget)? {
                found = index;
                break;
            }
        }
        reply.int(found);
        Ok(())
    })?;
    absence.map_or(Ok(()), |absence| match absence {
        Absence::Key | Absence::LegacyKey => Err(PathArg::at(args, 2).missing_verbatim("")),
        Absence::Value => Err(PathArg::at(args, 2).missing("")),
        Absence::Type(found) => Err(wrong_value_type("array", found)),
    })
}

fn objlen(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let absence = describe(cx, args, 1, Some(Kind::Object), budget, write_count)?;
    absence.map_or(Ok(()), |absence| match absence {
        Absence::Key => Err(PathArg::at(args, 2).missing(" or not an object")),
        Absence::LegacyKey | Absence::Value => null(cx),
        Absence::Type(found) => Err(wrong_value_type("object", found)),
    })
}

fn objkeys(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let absence = describe(cx, args, 1, Some(Kind::Object), budget, |reply, object, budget| {
        budget.charge_scan(object.scan_len())?;
        reply.array(object.count());
        for name in object.entries().filter_map(|entry| Some(entry.name?.unescaped())) {
            budget.charge_scan(name.len())?;
            reply.bulk(&name);
        }
        Ok(())
    })?;
    absence.map_or(Ok(()), |absence| match absence {
        Absence::Key => Err(NO_SUCH_KEY),
        Absence::LegacyKey | Absence::Value => null(cx),
        Absence::Type(_) => Err(PathArg::at(args, 2).missing(" or not an object")),
    })
}

fn resp(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    describe(cx, args, 1, None, budget, write_nested)?.map_or(Ok(()), |absence| match absence {
        Absence::Key | Absence::LegacyKey => null(cx),
        Absence::Value | Absence::Type(_) => Err(PathArg::at(args, 2).missing("")),
    })
}

fn memory(cx: &mut Cx<'_>, args: &Args<'_>, budget: &mut Budget) -> CommandResult {
    let absence = describe(cx, args, 2, None, budget, |reply, value, budget| {
        budget.charge_scan(if value.is_container() { value.scan_len() } else { 0 })?;
        reply.len_int(value.heap_bytes());
        Ok(())
    })?;
    match absence {
        None => {}
        Some(Absence::Key) => cx.reply.array(0),
        Some(Absence::LegacyKey) => cx.reply.int(0),
        Some(Absence::Value | Absence::Type(_)) => return Err(PathArg::at(args, 3).missing("")),
    }
    Ok(())
}

fn help(cx: &mut Cx<'_>, _args: &Args<'_>) -> CommandResult {
    cx.reply.array(2);
    cx.reply.bulk_str("MEMORY <key> [<path>] - Return the memory usage of the values at the path.");
    cx.reply.bulk_str("HELP - Print this help.");
    Ok(())
}

/// Replies with a description of each value that the path after argument `key_at` selects, and with
/// null for a value that is not of type `kind`. For a legacy path, it describes only the first
/// value. If there is nothing to describe, it writes nothing and returns the reason.
fn describe(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    key_at: usize,
    kind: Option<Kind>,
    budget: &mut Budget,
    write: impl Fn(&mut Reply<'_>, Value<'_>, &mut Budget) -> Result<(), Error>,
) -> Result<Option<Absence>, CommandError> {
    let path = PathArg::at(args, key_at + 1);
    let Some(document) = read(&mut cx.ks, args.at(key_at), budget)? else {
        return Ok(Some(if path.is_legacy() { Absence::LegacyKey } else { Absence::Key }));
    };
    let matches = path.parse(budget)?.select(document.root(), budget)?;
    let has_kind = |value: Value<'_>| kind.is_none_or(|kind| value.kind() == kind);
    if path.is_legacy() {
        return Ok(match matches.values().next() {
            None => Some(Absence::Value),
            Some(value) if !has_kind(value) => Some(Absence::Type(type_name(value))),
            Some(value) => write(&mut cx.reply, value, budget).map(|()| None)?,
        });
    }
    let start = cx.reply.len();
    cx.reply.array(matches.values().len());
    for value in matches.values() {
        check_reply_len(cx.reply.len() - start)?;
        if has_kind(value) {
            write(&mut cx.reply, value, budget)?;
        } else {
            cx.reply.null();
        }
    }
    Ok(None)
}

fn null(cx: &mut Cx<'_>) -> CommandResult {
    cx.reply.null();
    Ok(())
}

fn write_count(reply: &mut Reply<'_>, value: Value<'_>, budget: &mut Budget) -> Result<(), Error> {
    budget.charge_scan(value.scan_len())?;
    reply.len_int(value.count());
    Ok(())
}

/// Writes a value in the form of `JSON.RESP`. An array or object starts with its opening bracket.
fn write_nested(reply: &mut Reply<'_>, value: Value<'_>, budget: &mut Budget) -> Result<(), Error> {
    budget.charge_scan(value.scan_len())?;
    match value.kind() {
        Kind::Null => reply.null(),
        Kind::Boolean => reply.simple(if value.as_bool() == Some(true) { "true" } else { "false" }),
        Kind::Number => write_number(reply, value.as_number().expect("the value is a number")),
        Kind::String => reply.bulk(&value.as_string().unwrap_or_default()),
        kind @ (Kind::Array | Kind::Object) => {
            let (bracket, replies_per_entry) =
                if kind == Kind::Array { ("[", 1) } else { ("{", 2) };
            reply.array(1 + replies_per_entry * value.count());
            reply.simple(bracket);
            for entry in value.entries() {
                if let Some(name) = entry.name.map(|name| name.unescaped()) {
                    budget.charge_scan(name.len())?;
                    reply.bulk(&name);
                }
                write_nested(reply, entry.value, budget)?;
            }
        }
    }
    Ok(())
}

/// Writes an integer if the number is one and fits in a RESP integer, and otherwise a double.
pub(super) fn write_number(reply: &mut Reply<'_>, number: Number) {
    match number {
        Number::Integer(integer) if i64::try_from(integer).is_ok() => reply.int(integer as i64),
        _ => reply.double_text(format_double(number.to_f64()).as_bytes()),
    }
}
