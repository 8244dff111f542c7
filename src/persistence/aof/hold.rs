//! When replies wait for the AOF.
//!
//! With `appendonly yes` and `appendfsync always`, an acknowledged write survives a crash. That
//! also applies while the AOF has no base yet: the durable offset stands still, so replies to
//! writes are held until the first rewrite has finished.

use crate::config::AppendFsync;
use crate::dispatch::{Core, Work};
use crate::server::{PauseFor, PauseKind, Server};
use crate::session::Message;
use crate::shard::Release;

/// Applies a change of `appendonly` or `appendfsync`, from any thread.
pub(super) fn update(server: &Server) {
    let must_hold = must_hold(server);
    if must_hold == server.reach.holds_replies() {
        return;
    }
    let has_base = server.persistence.aof.has_base();
    if has_base || !must_hold {
        server.reach.hold_replies(must_hold);
        wake_clients(server);
    }
    if has_base {
        return;
    }
    // A write needs a log offset to wait for, and the log is switched behind the gate. Writes are
    // paused until then.
    if must_hold {
        server.pause.hold(PauseFor::AofSwitch, PauseKind::Write);
    }
    let work = Work::new(move |core| {
        core.with_gate(settle)?;
        if must_hold {
            core.server.pause.release(PauseFor::AofSwitch);
            core.server.tell(Release::ALL);
        }
        Ok(())
    });
    server.post(0, Message::Work(work));
}

/// Starts or stops holding replies, and the log with it. The caller holds every shard.
pub(super) fn settle(core: &mut Core) {
    let server = core.server.clone();
    let must_hold = must_hold(&server);
    if must_hold && !server.reach.holds_replies() && !server.persistence.aof.has_base() {
        // Earlier writes were acknowledged without the guarantee; reads do not wait for them.
        server.reach.begin(server.oplog.end());
    }
    server.reach.hold_replies(must_hold);
    core.effects.log.notes_keys(must_hold);
    server.settle_log(&mut core.effects.log);
    wake_clients(&server);
}

/// Makes the workers check the clients that wait for the log.
pub(super) fn wake_clients(server: &Server) {
    server.post_to(server.reach.look_again(), || Message::Reached);
}

fn must_hold(server: &Server) -> bool {
    let Server { config, persistence, .. } = server;
    // At startup the AOF is opened before any write is accepted.
    let is_wanted = config.appendonly.get() && !persistence.is_starting();
    config.appendfsync.get() == AppendFsync::Always && (is_wanted || persistence.aof.is_on())
}
