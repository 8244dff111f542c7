//! Compares a server with the copy that its change feed gives, after each random command.

use super::generate::Generator;
use super::known_commands;
use crate::support::feed::Auditor;
use crate::support::{COMPACT_ALL, Server};

#[test]
#[ignore = "slow"]
fn feed_reports_what_random_commands_change() {
    let (known, mut faults) = (known_commands(), Vec::new());
    for seed in 0..60 {
        let (compact, values) =
            ([&[], COMPACT_ALL][seed % 2], [&[], Auditor::CHANGED][seed / 2 % 2]);
        let server = Server::start(&[Auditor::OPTIONS, compact, values].concat());
        let (mut client, mut auditor) = (server.client(), Auditor::new(&server));
        client.call(&["DEBUG", "FAULT-INJECTION", if seed % 3 == 0 { "50" } else { "0" }]);
        for command in Generator::new(seed as u64, &known).case(100).commands {
            let text = command.args.join(&b' ').escape_ascii().to_string();
            // The auditor reads database 0, and a copy cannot follow a swap.
            if !["SWAPDB", "SELECT", "RANDOMKEY"].iter().any(|name| text.contains(name)) {
                client.call(&command.args);
                auditor.check(&format!("seed {seed}: {text}"), text.starts_with("XADD"));
            }
        }
        faults.extend(auditor.finish().1);
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
