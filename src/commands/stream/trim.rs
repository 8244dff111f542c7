//! XTRIM, and the options that it shares with XADD.

use tsubame_base::protocol::Args;
use tsubame_storage::keyspace::{Change, KeyEvent};
use tsubame_types::stream::{RefPolicy, Stream, TrimOptions, TrimStrategy};

use super::ids::{INVALID_ID, NewId, parse_id};
use crate::commands::{
    Acl, Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, KeyFlags, KeySpec,
    Run, int_arg,
};
use crate::session::ClientFlags;

pub(super) const TRIM_ARGS: &[Arg] = &[
    Arg::one_of(
        "strategy",
        &[Arg::pure_token("maxlen", "MAXLEN"), Arg::pure_token("minid", "MINID").since("6.2.0")],
    ),
    Arg::one_of(
        "operator",
        &[Arg::pure_token("equal", "="), Arg::pure_token("approximately", "~")],
    )
    .optional(),
    Arg::string("threshold"),
    Arg::integer("count").token("LIMIT").optional().since("6.2.0"),
];

/// The option that controls how deletion affects consumer group references to an entry. It comes
/// from Redis 8.2 and does not exist in Valkey.
pub(super) const REFERENCES: Arg = Arg::one_of(
    "condition",
    &[
        Arg::pure_token("keepref", "KEEPREF"),
        Arg::pure_token("delref", "DELREF"),
        Arg::pure_token("acked", "ACKED"),
    ],
)
.optional()
.since("8.2.0");

static XTRIM: CommandSpec = CommandSpec {
    name: "xtrim",
    summary: "Trims a stream by deleting its oldest entries.",
    since: "5.0.0",
    complexity: "O(N), with N being the number of evicted entries. Constant times are very small however, since entries are organized in macro nodes containing multiple entries that can be released with a single deallocation.",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE,
    acl: Acl::STREAM,
    keys: &[KeySpec::at(1).with(KeyFlags::RW.union(KeyFlags::DELETE))],
    args: &[Arg::key("key"), Arg::block("trim", TRIM_ARGS), REFERENCES],
    tips: &["nondeterministic_output"],
    history: &[("6.2.0", "New options `MINID` and `LIMIT`.")],
    run: Run::OnShard(xtrim),
    ..CommandSpec::DEFAULT
};

/// Parses KEEPREF, DELREF or ACKED.
pub(super) fn parse_references(text: &[u8]) -> Option<RefPolicy> {
    [("keepref", RefPolicy::KeepRef), ("delref", RefPolicy::DelRef), ("acked", RefPolicy::Acked)]
        .into_iter()
        .find_map(|(keyword, policy)| {
            text.eq_ignore_ascii_case(keyword.as_bytes()).then_some(policy)
        })
}

/// The options of XADD and XTRIM.
#[derive(Debug)]
pub(super) struct AddTrimOptions {
    pub(super) trim: Option<TrimOptions>,
    pub(super) references: RefPolicy,
    /// The NOMKSTREAM option.
    pub(super) must_exist: bool,
    /// The argument indexes of the producer ID and of the idempotent ID. The latter is `None` for
    /// IDMPAUTO.
    pub(super) idmp: Option<(usize, Option<usize>)>,
    /// The ID argument of XADD, and the index of the first field.
    pub(super) id: Option<(NewId, usize)>,
}

/// The maximum number of nodes that an approximate trim removes if LIMIT is not given.
const DEFAULT_LIMIT_NODES: i64 = 100;

impl AddTrimOptions {
    /// Parses the options after the key. For XADD, they end at the ID.
    pub(super) fn parse(cx: &Cx<'_>, args: &Args<'_>, is_xadd: bool) -> Result<Self, CommandError> {
        let mut options = Self {
            trim: None,
            references: RefPolicy::KeepRef,
            must_exist: false,
            idmp: None,
            id: None,
        };
        let (mut limit, mut references_given) = (None, None);
        let mut index = 2;
        while index < args.len() {
            let has_more = index + 1 < args.len();
            if has_more && (args.is(index, "maxlen") || args.is(index, "minid")) {
                if options.trim.is_some() {
                    return Err(CommandError::err(
                        "syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                let is_len = args.is(index, "maxlen");
                let has_operator =
                    index + 2 < args.len() && matches!(args.at(index + 1), b"~" | b"=");
                let whole_nodes = has_operator && args.at(index + 1) == b"~";
                index += 1 + usize::from(has_operator);
                let threshold = if is_len {
                    let len = u64::try_from(int_arg(args, index)?);
                    TrimStrategy::MaxLen(
                        len.map_err(|_| CommandError::err("The MAXLEN argument must be >= 0."))?,
                    )
                } else {
                    TrimStrategy::MinId(parse_id(args.at(index))?)
                };
                options.trim = Some(TrimOptions {
                    strategy: threshold,
                    is_approximate: whole_nodes,
                    limit: 0,
                });
            } else if has_more && args.is(index, "limit") {
                index += 1;
                let count = u64::try_from(int_arg(args, index)?)
                    .map_err(|_| CommandError::err("The LIMIT argument must be >= 0."))?;
                limit = Some(count);
            } else if is_xadd && args.is(index, "nomkstream") {
                options.must_exist = true;
            } else if is_xadd && has_more && (args.is(index, "idmpauto") || args.is(index, "idmp"))
            {
                let has_idempotent_id = args.is(index, "idmp") && index + 2 < args.len();
                index = options.parse_idmp(args, index, has_idempotent_id)?;
            } else if let (None, Some(policy)) =
                (references_given, parse_references(args.at(index)))
            {
                references_given = Some(policy);
            } else if is_xadd {
                let id = NewId::parse(args.at(index))?;
                if options.idmp.is_some() && id != NewId::Auto && !cx.is_replay() {
                    return Err(CommandError::err(
                        "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
                options.id = Some((id, index + 1));
                break;
            } else {
                return Err(CommandError::Syntax);
            }
            index += 1;
        }
        options.references = references_given.unwrap_or_default();
        options.set_limit(cx, limit, is_xadd)?;
        Ok(options)
    }

    /// Parses IDMP or IDMPAUTO at `index`. Returns the index of its last argument.
    fn parse_idmp(
        &mut self,
        args: &Args<'_>,
        index: usize,
        has_idempotent_id: bool,
    ) -> Result<usize, CommandError> {
        let syntax_error = |reason| Err(CommandError::text(format!("syntax error, {reason}")));
        if self.idmp.is_some() {
            return syntax_error("IDMP/IDMPAUTO specified multiple times".to_owned());
        }
        let name = if has_idempotent_id { "IDMP" } else { "IDMPAUTO" };
        if args.at(index + 1).is_empty() {
            return syntax_error(format!("{name} requires a non-empty producer ID"));
        }
        if has_idempotent_id && args.at(index + 2).is_empty() {
            return syntax_error(format!("{name} requires a non-empty idempotent ID"));
        }
        self.idmp = Some((index + 1, has_idempotent_id.then_some(index + 2)));
        Ok(index + 1 + usize::from(has_idempotent_id))
    }

    fn set_limit(
        &mut self,
        cx: &Cx<'_>,
        limit: Option<u64>,
        is_xadd: bool,
    ) -> Result<(), CommandError> {
        if self.trim.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(CommandError::err(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if self.trim.is_none() && !is_xadd {
            return Err(CommandError::err(
                "syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        let default = || match cx.server.config.stream_node_max_entries.get() {
            0 => 10_000,
            entries => entries.saturating_mul(DEFAULT_LIMIT_NODES).min(1_000_000) as u64,
        };
        match (&mut self.trim, limit) {
            (Some(trim), limit) if trim.is_approximate => {
                trim.limit = limit.unwrap_or_else(default)
            }
            // Valkey propagates `~` as `=` but keeps LIMIT, which has already been applied.
            (_, Some(_)) if cx.client.flags.intersects(ClientFlags::REPLAY) => {}
            (_, Some(_)) => {
                return Err(CommandError::err(
                    "syntax error, LIMIT cannot be used without the special ~ option",
                ));
            }
            (_, None) => {}
        }
        Ok(())
    }

    pub(super) fn id(&self) -> Result<(NewId, usize), CommandError> {
        self.id.ok_or(INVALID_ID)
    }
}

fn xtrim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let loader = &mut cx.node_loader();
    let options = AddTrimOptions::parse(cx, args, false)?;
    let trim = options.trim.ok_or(CommandError::Syntax)?;
    let key = cx.ks.key(args.at(1));
    let (mut deleted, mut len) = (0, 0);
    if let Some(stream) = cx.ks.write::<Stream>(&key)? {
        stream.load_for_trim(&trim, options.references, 0, loader)?;
        deleted = stream.trim(&trim, options.references);
        len = stream.entries.metadata().len;
    }
    if deleted > 0 {
        if trim.is_approximate {
            // Propagate the exact length, because a replica may have different node boundaries.
            cx.ks.propagate_as(|cmd| {
                let cmd = cmd.arg("XTRIM").arg(key.bytes).arg("MAXLEN").arg("=").number(len);
                cmd.args(options.references.as_option_arg())
            });
        }
        cx.ks.record(&key, Change::new(KeyEvent::Xtrim, deleted as usize));
    }
    cx.reply.int(deleted as i64);
    Ok(())
}

pub(super) static COMMANDS: &[&CommandSpec] = &[&XTRIM];
