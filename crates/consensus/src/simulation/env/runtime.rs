//! The runtime of `openraft`: Tokio, with the random numbers of the simulation.

use std::time::Duration;

use futures_util::FutureExt;
use openraft::impls::TokioRuntime as Tokio;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::{AsyncRuntime, OptionalSend};

type Seeded = DeterministicRng<Tokio>;

#[derive(Debug)]
pub(crate) struct RaftRuntime;

impl AsyncRuntime for RaftRuntime {
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Watch = super::watch::OrderedWatch;

    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn thread_rng() -> Self::ThreadLocalRng {
        Seeded::scope(super::random(), async { Seeded::thread_rng() })
            .now_or_never()
            .expect("it does not wait")
    }

    fn spawn<T: Future<Output: Send + 'static> + Send + 'static>(
        task: T,
    ) -> Self::JoinHandle<T::Output> {
        Tokio::spawn(task)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(limit: Duration, task: F) -> Self::Timeout<R, F> {
        Tokio::timeout(limit, task)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        task: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, task)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn new(_: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        unreachable!("the simulation drives the runtimes")
    }
}
