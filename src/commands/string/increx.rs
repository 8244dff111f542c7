//! INCREX of Redis 8.8: a counter with bounds and an expiry, such as one that limits a rate.

use super::expiry::{self, Expiry};
use super::number::set_float;
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run,
};
use crate::keyspace::{Key, KeyRef, NotifyClass, StrRef};
use crate::protocol::{Args, parse_i64};
use crate::types::long_double::LongDouble;

static INCREX: CommandSpec = CommandSpec {
    name: "increx",
    summary: "Adds to the number that a key holds, within bounds, and sets its expiry.",
    since: "8.8.0",
    complexity: "O(1)",
    group: Group::String,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.or(Flags::DENYOOM).or(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
    args: &[
        Arg::key("key"),
        Arg::one_of(
            "increment",
            &[Arg::double("float").token("BYFLOAT"), Arg::integer("integer").token("BYINT")],
        )
        .optional(),
        Arg::double("lowerbound").token("LBOUND").optional(),
        Arg::double("upperbound").token("UBOUND").optional(),
        Arg::word("saturate", "SATURATE").optional(),
        Arg::one_of(
            "expiration",
            &[
                Arg::integer("seconds").token("EX"),
                Arg::integer("milliseconds").token("PX"),
                Arg::unix_time("unix-time-seconds").token("EXAT"),
                Arg::unix_time("unix-time-milliseconds").token("PXAT"),
                Arg::word("persist", "PERSIST"),
            ],
        )
        .optional(),
        Arg::word("enx", "ENX").optional(),
    ],
    run: Run::OnShard(increx),
    ..CommandSpec::DEFAULT
};

#[derive(Debug, Clone, Copy)]
enum Step {
    Int(i64),
    Float(LongDouble),
}

impl Step {
    fn int(text: &[u8]) -> Result<Self, CommandError> {
        let by = parse_i64(text).map(Self::Int);
        by.ok_or(CommandError::err("Increment is not an integer or out of range"))
    }

    fn float(text: &[u8]) -> Result<Self, CommandError> {
        match LongDouble::parse(text) {
            None => Err(CommandError::err("Increment is not a valid float")),
            Some(by) if by.is_infinite() => {
                Err(CommandError::err("BYFLOAT increment cannot be Infinity"))
            }
            Some(by) => Ok(Self::Float(by)),
        }
    }
}

/// What the words ask for, the bounds still as text.
#[derive(Debug, Clone, Copy)]
struct Options<'a> {
    by: Option<Step>,
    low: Option<&'a [u8]>,
    high: Option<&'a [u8]>,
    /// A sum beyond a bound becomes the bound; otherwise nothing happens.
    saturates: bool,
    expiry: Expiry,
    /// An expiry that is there stays.
    keeps_expiry: bool,
}

impl<'a> Options<'a> {
    fn parse(args: &Args<'a>) -> Result<Self, CommandError> {
        let mut options = Self {
            by: None,
            low: None,
            high: None,
            saturates: false,
            expiry: Expiry::Unsaid,
            keeps_expiry: false,
        };
        let mut index = 2;
        while index < args.len() {
            let is_new_expiry = options.expiry == Expiry::Unsaid;
            let persist = Some(("persist", Expiry::Persist));
            if expiry::option(args, &mut index, &mut options.expiry, persist)? {
                if !is_new_expiry {
                    return Err(CommandError::Syntax);
                }
                continue;
            }
            let operand = || args.get(index + 1).ok_or(CommandError::Syntax);
            let (is_new, words) = match args.at(index).to_ascii_lowercase().as_slice() {
                b"byfloat" => (options.by.replace(Step::float(operand()?)?).is_none(), 2),
                b"byint" => (options.by.replace(Step::int(operand()?)?).is_none(), 2),
                b"lbound" => (options.low.replace(operand()?).is_none(), 2),
                b"ubound" => (options.high.replace(operand()?).is_none(), 2),
                b"saturate" => (!std::mem::replace(&mut options.saturates, true), 1),
                b"enx" => (!std::mem::replace(&mut options.keeps_expiry, true), 1),
                _ => (false, 0),
            };
            if !is_new {
                return Err(CommandError::Syntax);
            }
            index += words;
        }
        if options.keeps_expiry && options.expiry == Expiry::Persist {
            return Err(CommandError::Syntax);
        }
        Ok(options)
    }

    /// When the number shall expire.
    fn expiry(&self, cx: &Cx<'_>, args: &Args<'_>) -> Result<Expiry, CommandError> {
        if self.keeps_expiry && self.expiry == Expiry::Unsaid {
            return Err(CommandError::err("ENX flag requires an expiration"));
        }
        self.expiry.read(cx, args)
    }
}

const CROSSED: CommandError = CommandError::err("LBOUND can't be greater than UBOUND");

fn increx(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let options = Options::parse(args)?;
    match options.by.unwrap_or(Step::Int(1)) {
        Step::Int(by) => add_int(cx, args, by, &options),
        Step::Float(by) => add_float(cx, args, by, &options),
    }
}

fn add_int(cx: &mut Cx<'_>, args: &Args<'_>, by: i64, options: &Options<'_>) -> CommandResult {
    let bound = |text: Option<&[u8]>, otherwise, wrong| match text {
        Some(text) => parse_i64(text).ok_or(CommandError::err(wrong)),
        None => Ok(otherwise),
    };
    let low = bound(options.low, i64::MIN, "LBOUND is not an integer or out of range")?;
    let high = bound(options.high, i64::MAX, "UBOUND is not an integer or out of range")?;
    if low > high {
        return Err(CROSSED);
    }
    let expiry = options.expiry(cx, args)?;
    let key = &cx.ks.key(args.at(1));
    let old = match cx.ks.touch_string(key)? {
        None => 0,
        Some(StrRef::Int(old)) => old,
        Some(StrRef::Long(_)) => return Err(CommandError::NotInteger),
        Some(StrRef::Bytes(text)) => parse_i64(text).ok_or(CommandError::NotInteger)?,
    };
    let sum = i128::from(old) + i128::from(by);
    let bounded = sum.clamp(i128::from(low), i128::from(high)) as i64;
    let is_within = sum == i128::from(bounded);
    let mut reply = |new: i64, applied: i64| {
        cx.reply.array(2);
        cx.reply.int(new);
        cx.reply.int(applied);
    };
    if !is_within && !options.saturates {
        reply(old, 0);
        return Ok(());
    }
    let applied =
        bounded.checked_sub(old).ok_or(CommandError::err("applied increment would overflow"))?;
    reply(bounded, applied);
    let text = bounded.to_string();
    write(cx, key, &text, "incrby", expiry, options.keeps_expiry, |cx| {
        cx.ks.untouched(|ks| ks.set_int(key, bounded));
    });
    Ok(())
}

fn add_float(
    cx: &mut Cx<'_>,
    args: &Args<'_>,
    by: LongDouble,
    options: &Options<'_>,
) -> CommandResult {
    let infinite = CommandError::err("value cannot be Infinity");
    let bound = |text: Option<&[u8]>, otherwise, wrong| match text {
        Some(text) => LongDouble::parse(text).ok_or(CommandError::err(wrong)),
        None => Ok(otherwise),
    };
    let low = bound(options.low, LongDouble::MAX.negated(), "LBOUND is not a valid float")?;
    let high = bound(options.high, LongDouble::MAX, "UBOUND is not a valid float")?;
    if low.compare(high).is_gt() {
        return Err(CROSSED);
    }
    let expiry = options.expiry(cx, args)?;
    let key = &cx.ks.key(args.at(1));
    let old = match cx.ks.touch_string(key)? {
        None => LongDouble::from_int(0),
        Some(value) => value.with(LongDouble::parse).ok_or(CommandError::NotFloat)?,
    };
    if old.is_infinite() {
        return Err(infinite);
    }
    let sum = old.checked_add(by).ok_or(infinite.clone())?;
    let bounded = match (sum.compare(low), sum.compare(high)) {
        (std::cmp::Ordering::Less, _) => Some(low),
        (_, std::cmp::Ordering::Greater) => Some(high),
        _ => None,
    };
    let mut reply = |new: &str, applied: LongDouble| {
        cx.reply.array(2);
        cx.reply.double_text(new.as_bytes());
        cx.reply.double_text(applied.to_text().as_bytes());
    };
    if bounded.is_some() && !options.saturates {
        reply(&old.to_text(), LongDouble::from_int(0));
        return Ok(());
    }
    let new = bounded.unwrap_or(sum);
    // What rounding took is not told as added.
    let applied = new.checked_add(old.negated()).filter(|applied| !applied.is_infinite());
    let applied = applied.ok_or(CommandError::err("applied increment would overflow"))?;
    if new.is_infinite() {
        return Err(infinite);
    }
    let text = new.to_text();
    reply(&text, applied);
    write(cx, key, &text, "incrbyfloat", expiry, options.keeps_expiry, |cx| {
        set_float(cx, key, &text);
    });
    Ok(())
}

/// Sets the number and the expiry, tells whoever wants to know, and says as what that travels.
fn write(
    cx: &mut Cx<'_>,
    key: &Key<'_>,
    text: &str,
    event: &'static str,
    expiry: Expiry,
    keeps_expiry: bool,
    set: impl FnOnce(&mut Cx<'_>),
) {
    let expires = cx.ks.peek(key).and_then(KeyRef::deadline).is_some();
    let expiry = match expiry {
        Expiry::At(_) if keeps_expiry && expires => Expiry::Keep,
        Expiry::Persist if !expires => Expiry::Keep,
        Expiry::Unsaid => Expiry::Keep,
        said => said,
    };
    if matches!(expiry, Expiry::At(at) if cx.ks.is_past(at)) {
        cx.ks.expire_at_once(key);
        return;
    }
    set(cx);
    cx.ks.changed(key, NotifyClass::STRING, event, 1);
    let deadline = match expiry {
        Expiry::At(at) => Some((Some(at), "expire")),
        Expiry::Persist => Some((None, "persist")),
        _ => None,
    };
    if let Some((deadline, event)) = deadline {
        cx.ks.set_deadline(key, deadline);
        cx.ks.notify(NotifyClass::GENERIC, event, key);
    }
    cx.ks.travels_as(|words| {
        let words = words.word("SET").word(key.bytes).word(text);
        match expiry {
            Expiry::At(at) => words.word("PXAT").number(at),
            Expiry::Persist => words,
            _ => words.word("KEEPTTL"),
        }
    });
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&INCREX];
