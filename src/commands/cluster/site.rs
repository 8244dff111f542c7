//! CLUSTER SITE, with which the cluster tool manages a standby site. It is specific to Tsubame.

use tsubame_base::protocol::Args;
use tsubame_cluster::state::SiteRole;

use crate::commands::{
    Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Flags, Group, Run, int_arg,
};
use crate::node::cluster::apply_cluster_settings;
use crate::node::site::apply_role;

pub(super) static CLUSTER_SITE: CommandSpec = CommandSpec {
    name: "site",
    summary: "Puts this node into the active or the standby site, or returns the lag of an offset.",
    since: "9.1.0",
    complexity: "O(1)",
    group: Group::Cluster,
    arity: Arity::AtLeast(3),
    flags: Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE),
    args: &[Arg::one_of(
        "action",
        &[
            Arg::pure_token("active", "ACTIVE"),
            Arg::pure_token("standby", "STANDBY"),
            Arg::integer("offset").token("LAG"),
        ],
    )],
    tips: &["nondeterministic_output"],
    run: Run::Local(site),
    ..CommandSpec::DEFAULT
};

fn site(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let cluster = super::cluster(cx.server)?;
    if args.len() == 4 && args.is(2, "lag") {
        let offset = u64::try_from(int_arg(args, 3)?).map_err(|_| CommandError::Syntax)?;
        let lag_ms = cluster.with(|cluster, now| cluster.lag_ms(now, offset));
        cx.reply.len_int(lag_ms as usize);
        return Ok(());
    }
    let role = SiteRole::parse(args.at(2)).filter(|_| args.len() == 3);
    let role = role.ok_or(CommandError::Syntax)?;
    apply_role(&cx.server.config, role);
    apply_cluster_settings(cx.server);
    cluster.with(|cluster, _| cluster.set_site_role(role));
    cx.reply.ok();
    Ok(())
}
