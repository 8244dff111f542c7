//! Sends changes of shared users, functions and settings to the consensus service.

use std::sync::Arc;

use tsubame_base::protocol::{OwnedArgs, Reply};
use tsubame_consensus::{Consensus, ConsensusError, SHARED_BYTES_MAX, Section, SharedConfig};

use super::call::{Call, Origin};
use crate::server::Server;
use crate::server::command::{
    CommandError, CommandResult, Outcome, PendingReply, SharedCx, SharedFn, SharedRequest, Stop,
};
use crate::session::ClientFlags;

/// A transaction cannot wait for other nodes.
pub(super) const IN_TRANSACTION: CommandError =
    CommandError::err("Shared configuration cannot be changed inside a transaction");

/// A call that changes the shared configuration.
pub(super) struct SharedCall {
    consensus: Arc<Consensus>,
    section: Section,
    run: SharedFn,
}

impl SharedCall {
    /// Returns `None` if the call has its normal, local effect.
    #[inline]
    pub(super) fn find(call @ Call { client, command, args, .. }: &Call<'_>) -> Option<Self> {
        let edit = command.spec.shared.filter(|_| !client.flags.intersects(ClientFlags::REPLAY))?;
        let consensus = call.server().consensus()?.clone();
        let section = (edit.section)(&consensus.shared_config(), args)?;
        Some(Self { consensus, section, run: edit.run })
    }

    /// Gives the client a pending reply, for which it has to wait.
    #[cold]
    pub(super) fn start(self, call: &mut Call<'_>) -> CommandResult {
        let Call { executor, client, args, origin, .. } = call;
        if *origin != Origin::Client {
            return Err(IN_TRANSACTION);
        }
        // Bounds the copies in the queue. The exact size is known only after the edit.
        if args.iter().map(|arg| arg.len() + 1).sum::<usize>() > 2 * SHARED_BYTES_MAX {
            return Err(ConsensusError::SharedTooLarge.into());
        }
        let Self { consensus, section, run } = self;
        let (server, resp): (Arc<Server>, _) = (Arc::clone(&executor.server), client.resp);
        let (account, args) = (client.user.clone(), OwnedArgs::copy(args));
        let credential = {
            let mut names = client.info.names.lock();
            names.closes_after_edit = Some(false);
            names.credential
        };
        let request =
            SharedRequest { server: server.clone(), account, credential, db: client.db, args };
        let edit = move |base: &SharedConfig, entries: &mut Option<_>| {
            request.authorize(base)?;
            // If the section is no longer shared, the command starts again as a local one.
            let entries = entries.as_mut().ok_or(Stop::Retry)?;
            let mut out = Vec::new();
            let reply = Reply::new(&mut out, resp);
            run(&mut SharedCx { server: &request.server, entries, reply }, &request.args.view())?;
            Ok(out)
        };
        PendingReply::start_or_poll(&mut client.pending_reply, executor.worker_id, |completion| {
            consensus.clone().spawn(async move {
                let (result, reply) = match consensus.edit_shared(section, edit).await {
                    Ok(reply) => (Ok(()), vec![reply.into()]),
                    Err(error) => (Err(error), Vec::new()),
                };
                completion.complete_with(&server, Outcome { result, reply, ticks: 0 });
            });
            Ok(())
        })
    }
}
