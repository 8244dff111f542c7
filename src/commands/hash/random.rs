//! HRANDFIELD.

use tsubame_base::protocol::{Args, Reply};
use tsubame_types::hash::Hash;
use tsubame_types::listpack::Value;

use super::read::bulk_or_null;
use crate::commands::cost::{offload_if_expensive, sample_steps};
use crate::commands::random_args::{count_arg, pair_count_arg};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeySpec, Run,
};

static HRANDFIELD: CommandSpec = CommandSpec {
    name: "hrandfield",
    summary: "Returns random fields of a hash, optionally with their values.",
    since: "6.2.0",
    complexity: "O(N) where N is the number of fields returned",
    group: Group::Hash,
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::HASH,
    keys: &[KeySpec::at(1).read_only()],
    args: &[
        Arg::key("key"),
        Arg::block(
            "options",
            &[Arg::integer("count"), Arg::pure_token("withvalues", "WITHVALUES").optional()],
        )
        .optional(),
    ],
    tips: &["nondeterministic_output"],
    run: Run::OnShard(hrandfield),
    ..CommandSpec::DEFAULT
};

fn hrandfield(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let with_values = match args.len() {
        0..=3 => false,
        4 if args.is(3, "withvalues") => true,
        _ => {
            // An invalid count takes precedence over the syntax error.
            count_arg(args.at(2))?;
            return Err(CommandError::Syntax);
        }
    };
    let count = match args.get(2) {
        Some(text) if with_values => Some(pair_count_arg(text)?),
        Some(text) => Some(count_arg(text)?),
        None => None,
    };
    let (key, expiry_cutoff_ms) = (cx.ks.key(args.at(1)), cx.ks.expiry_cutoff_ms());
    let mut rng = rand::rng();
    let (start, len_max) =
        (cx.reply.len(), cx.random_reply_len_max(count.unwrap_or(0).unsigned_abs()));
    let hash = cx.ks.read::<Hash>(&key)?;
    let Some(hash) = hash.filter(|hash| hash.expired_len(expiry_cutoff_ms) < hash.len()) else {
        match count {
            None => cx.reply.null(),
            Some(_) => cx.reply.array(0),
        }
        return Ok(());
    };
    let steps = sample_steps(count, hash.len()).max(hash.draw_cost(expiry_cutoff_ms));
    offload_if_expensive(steps, cx.can_offload)?;
    match count {
        None => bulk_or_null(&mut cx.reply, hash.random(expiry_cutoff_ms, &mut rng).map(|it| it.0)),
        Some(count @ 0..) => {
            let fields = hash.sample(count as usize, expiry_cutoff_ms, &mut rng);
            write_header(&mut cx.reply, fields.len(), with_values);
            fields.iter().for_each(|field| write_field(&mut cx.reply, *field, with_values));
        }
        // A negative count samples with repetition.
        Some(count) => {
            let (count, len_max) = (count.unsigned_abs(), len_max?);
            write_header(&mut cx.reply, count as usize, with_values);
            let fields = hash.random_fields(count as usize, expiry_cutoff_ms, &mut rng);
            let fits = fields.enumerate().all(|(index, field)| {
                let has_room = index == 0 || cx.reply.len() <= len_max;
                if has_room {
                    write_field(&mut cx.reply, field, with_values);
                }
                has_room
            });
            if !fits {
                return cx.reject_oversized_reply(start);
            }
        }
    }
    Ok(())
}

/// Writes the array header. Field-value pairs are nested arrays in RESP3 and flattened in RESP2.
fn write_header(reply: &mut Reply<'_>, fields: usize, with_values: bool) {
    reply.array(if with_values && !reply.is_resp3() { fields * 2 } else { fields });
}

fn write_field(reply: &mut Reply<'_>, (name, value): (Value<'_>, Value<'_>), with_values: bool) {
    if with_values && reply.is_resp3() {
        reply.array(2);
    }
    bulk_or_null(reply, Some(name));
    if with_values {
        bulk_or_null(reply, Some(value));
    }
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&HRANDFIELD];
