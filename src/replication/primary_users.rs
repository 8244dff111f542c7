//! Gives a cluster node that has lost its disk the ACL users of its primary.
//!
//! Replication carries no users. Those that were created with `ACL SETUSER` would be missing after
//! the next failover.

use std::error::Error;
use std::sync::Arc;

use tsubame_acl::write_file;
use tsubame_consensus::Section;
use tsubame_transport::peer::Reply;

use super::login::log_in;
use super::peer::connect;
use super::primary_link::repl_timeout;
use crate::server::Server;

/// Adds the users and roles that this node lacks, if it is replacing a failed node. A failure is only
/// logged, because the shard needs its copy in any case.
pub(super) async fn copy_if_replacing(server: &Server, primary: (&str, u16)) {
    let is_replacing = server.sharding().is_some_and(|it| it.read(|it| it.may_replace_node()));
    if is_replacing
        && !are_shared(server)
        && let Err(error) = copy(server, primary).await
    {
        tracing::warn!(
            "Failed to copy the ACL users of the primary: {error}. Create those that this node \
             lacks with ACL SETUSER."
        );
    }
}

fn are_shared(server: &Server) -> bool {
    server.consensus().is_some_and(|it| it.shared_config().get(Section::Users).is_some())
}

async fn copy(server: &Server, primary: (&str, u16)) -> Result<(), Box<dyn Error + Send + Sync>> {
    // The replication link may have a login that allows nothing else.
    let mut connection = connect(server, primary, repl_timeout(server)).await?;
    log_in(server, &mut connection, primary).await?;
    connection.send(&["ACL", "LIST"]).await?;
    let (users, mut count) = (&server.users, 0);
    // Roles precede the users that have them.
    for (_, line) in connection.read_flattened().await? {
        let Reply::Bulk(line) = line else { return Err(line.to_string().into()) };
        match Vec::from_iter(line.split(|byte| *byte == b' '))[..] {
            _ if are_shared(server) => return Ok(()),
            [b"user", name, ref rules @ ..] if !users.exists(name) => {
                users.set_user(name, rules, server.acl_context())?;
            }
            [b"role", name, ref rules @ ..] if users.role(name).is_none() => {
                users.set_role(name, rules, server.acl_context())?;
            }
            _ => continue,
        }
        count += 1;
    }
    if count > 0 {
        tracing::info!("Copied {count} ACL user(s) and role(s) from the primary");
        if !server.config.aclfile.is_empty() {
            write_file(&server.config.aclfile.path(), users.all().iter().map(Arc::as_ref))?;
        }
    }
    Ok(())
}
