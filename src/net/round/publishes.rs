//! The fast path for consecutive `PUBLISH` requests of a client of a standalone server.
//!
//! As in a [window](super::window), the state of the server and of the client is checked once, and
//! the requests are committed together.

use super::Round;
use super::window::WINDOW_MAX;
use crate::dispatch::{Executor, Restrictions, run_publish};
use crate::net::conn::Conn;
use crate::net::conns::ConnTable;

impl Round {
    /// Runs the `PUBLISH` requests that start at index `first`. Returns their number, which is 0 if
    /// that request must take another path.
    #[inline(never)]
    pub(super) fn run_publishes(
        &mut self,
        executor: &mut Executor,
        conns: &mut ConnTable,
        first: usize,
    ) -> usize {
        let head = self.requests[first];
        let Some(command) = head.command.filter(|it| it.spec.publishes()) else { return 0 };
        let pipeline = &mut self.pipelines[head.pipeline as usize];
        let Conn { client, usage, .. } = &mut conns[pipeline.token];
        if pipeline.stopped.is_some() || !command.spec.keys.is_empty() {
            return 0;
        }
        let Some(pass) = Restrictions::fast_pass(executor) else { return 0 };
        if !pass.admits_publish(&executor.server, client, command.flags) {
            return 0;
        }
        pipeline.reply_start = pipeline.reply_start.min(self.out.len());
        let (mut out, start) = (std::mem::take(&mut self.out), executor.ticks());
        executor.refresh_clock(start);
        executor.clear_current_keys();
        client.set_last_command(Some(command));
        let (mut count, mut end) = (0, start);
        for &request in self.requests[first..].iter().take(WINDOW_MAX) {
            if request.pipeline != head.pipeline
                || request.command.is_none_or(|it| it.id != command.id)
                || !command.spec.arity.accepts(request.spans as usize)
            {
                break;
            }
            end = run_publish(executor, client, command, &self.args(request), &mut out, end);
            count += 1;
        }
        self.out = out;
        executor.stats.busy_ticks.add(end.wrapping_sub(start));
        usage.record(end.saturating_sub(start), None);
        let write_offset = executor.log.write_offset;
        executor.commit();
        if executor.log.write_offset != write_offset {
            client.write_offset = executor.log.write_offset;
            if executor.must_slow_publishers() {
                self.pipelines[head.pipeline as usize].hold_offset = client.write_offset;
            }
        }
        count
    }
}
