//! Fuzzes the `nodes.conf` parser. It must not panic, and accepted input must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_fuzz::nodes_conf::NodesConf;

fuzz_target!(|text: &str| {
    if let Ok(conf) = NodesConf::parse(text) {
        let written = conf.to_text();
        let again = NodesConf::parse(&written).expect("the written file should parse");
        assert_eq!(again.to_text(), written);
    }
});
