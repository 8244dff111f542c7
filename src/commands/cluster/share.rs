//! CLUSTER SHARE and UNSHARE, which select the shared configuration. They are specific to Tsubame.

use std::sync::Arc;

use tsubame_base::protocol::{Args, OwnedArgs, escape_arg};
use tsubame_config::shareable_name;
use tsubame_consensus::{Consensus, ConsensusError, Entries, Section, SharedConfig};

use super::cluster_or_group;
use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Flags, Group, ManualCx, PendingReply,
    Run, SharedRequest,
};
use crate::node::group::share_users_first;
use crate::node::shared_config::{functions, settings, users};

pub(super) static CLUSTER_SHARE: CommandSpec = CommandSpec {
    name: "share",
    summary: "Makes the users, functions or settings of this node those of the whole cluster.",
    run: Run::Manual(|cx, args| run(cx, args, share)),
    ..COMMON
};

pub(super) static CLUSTER_UNSHARE: CommandSpec = CommandSpec {
    name: "unshare",
    summary: "Lets each node have its own users, functions or settings again.",
    run: Run::Manual(|cx, args| run(cx, args, unshare)),
    ..COMMON
};

const COMMON: CommandSpec = CommandSpec {
    since: "9.1.0",
    complexity: "O(N) where N is the number of nodes",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE).union(Flags::NO_MULTI),
    args: &[Arg::one_of(
        "section",
        &[
            Arg::pure_token("users", "USERS"),
            Arg::pure_token("functions", "FUNCTIONS"),
            Arg::string("directive").token("CONFIG").multiple(),
        ],
    )],
    ..CommandSpec::DEFAULT
};

struct Operation {
    request: SharedRequest,
    consensus: Arc<Consensus>,
    section: Section,
    directives: Vec<&'static str>,
}

fn run<F: Future<Output = CommandResult> + Send + 'static>(
    cx: &mut ManualCx<'_>,
    args: &Args<'_>,
    perform: fn(Operation) -> F,
) -> CommandResult {
    let server = cx.server.clone();
    cluster_or_group(&server)?;
    let (Some(pending_reply), Some(consensus)) = (&mut cx.pending_reply, cx.server.consensus())
    else {
        return Err(CommandError::err("This command is not possible in a transaction or a script"));
    };
    PendingReply::start_or_poll(pending_reply, cx.worker, |completion| {
        let (section, directives) = parse(args)?;
        let (account, args) = (cx.user.clone(), OwnedArgs::copy(args));
        let request = SharedRequest {
            server: server.clone(),
            account,
            credential: cx.credential,
            db: cx.db,
            args,
        };
        let operation = Operation { request, consensus: consensus.clone(), section, directives };
        consensus.spawn(async move { completion.complete(&server, perform(operation).await) });
        Ok(())
    })?;
    cx.reply.ok();
    Ok(())
}

fn parse(args: &Args<'_>) -> Result<(Section, Vec<&'static str>), CommandError> {
    let section = match (args.at(2).to_ascii_lowercase().as_slice(), args.len()) {
        (b"users", 3) => Section::Users,
        (b"functions", 3) => Section::Functions,
        (b"config", 4..) => Section::Settings,
        _ => return Err(CommandError::Syntax),
    };
    let resolve = |name| {
        let refusal = || format!("'{}' is not a setting that can be shared", escape_arg(name));
        shareable_name(name).ok_or_else(|| CommandError::text(refusal()))
    };
    Ok((section, args.from(3).iter().map(resolve).collect::<Result<_, _>>()?))
}

/// Leaves values that are already shared as they are, because those of this node may be older.
async fn share(Operation { request, consensus, section, directives }: Operation) -> CommandResult {
    if section != Section::Users {
        share_users_first(&request.server, &consensus).await?;
    }
    consensus.prepare_to_share(section).await?;
    let edit = move |base: &SharedConfig, entries: &mut Option<Entries>| {
        request.authorize(base)?;
        let server = &request.server;
        match section {
            Section::Settings => {
                for (name, value) in
                    directives.iter().map(|it| settings::encode(&server.config, it))
                {
                    entries.get_or_insert_default().entry(name).or_insert(value);
                }
            }
            _ if entries.is_some() => {}
            Section::Users => *entries = Some(users::encode_all(server)?),
            Section::Functions => {
                *entries = Some(functions::encode(&server.scripting.functions.get()))
            }
        }
        Ok(())
    };
    consensus.edit_shared(section, edit).await
}

async fn unshare(
    Operation { request, consensus, section, directives }: Operation,
) -> CommandResult {
    if consensus.metadata().is_none() {
        return Ok(());
    }
    let applied = consensus.prepare_to_unshare(section).await?;
    let edit = move |base: &SharedConfig, entries: &mut Option<Entries>| {
        request.authorize(base)?;
        if entries.is_some() && entries.as_ref() != applied.get(section) {
            return Err(ConsensusError::SharedBusy.into());
        }
        entries.take_if(|entries| {
            entries.retain(|name, _| directives.iter().all(|it| it.as_bytes() != &**name));
            section != Section::Settings || entries.is_empty()
        });
        Ok(())
    };
    consensus.edit_shared(section, edit).await
}
