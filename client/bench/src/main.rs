//! `tsubame-bench`, a load generator for clusters and standalone servers.
//!
//! `options` parses the command line. `template` and `keys` generate commands, and `schedule`
//! decides when they are due. `load` sends them and `record` collects the results, which
//! `progress`, `report` and `export` output.

#![expect(clippy::print_stdout, reason = "the tool prints its report to stdout")]

mod export;
mod keys;
mod load;
mod options;
mod progress;
mod record;
mod report;
mod schedule;
mod template;
mod timer;

use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;

use crate::load::{Plan, RunState};
use crate::options::Options;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let options = Options::parse();
    let mut runtime = match options.threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        n => {
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime.worker_threads(n);
            runtime
        }
    };
    let result = runtime
        .enable_all()
        .build()
        .map_err(BoxError::from)
        .and_then(|runtime| runtime.block_on(run(options)));
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("tsubame-bench: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the benchmark. Returns `true` if every command succeeded.
async fn run(options: Options) -> Result<bool, BoxError> {
    let plan = Plan::new(&options)?;
    let client = options.client()?.connect().await?;
    if options.fill {
        load::fill(&client, &plan, options.quiet).await?;
    }
    let description = report::describe_workload(&options, &plan, &client);
    if !options.writes_to_stdout() {
        println!("{description}");
    }
    let shared = Arc::new(RunState::new(client, plan));
    let outcome = load::run(&shared, progress::Progress::new(&options)).await?;
    if !options.writes_to_stdout() {
        println!("{}", report::summary(&options, &shared, &outcome));
    }
    export::write(&options, &shared, &outcome)?;
    Ok(outcome.total.errors.is_empty())
}
