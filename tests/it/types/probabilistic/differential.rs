//! Sends the same random commands to Tsubame and Redis Stack, and compares the replies and the
//! serialized values. Each server regularly continues with a copy of the other's value.
//!
//! The environment variables are those of the JSON differential test. The generator avoids the
//! differences that `docs/compatibility.md` lists.

use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::{copy_in_chunks, dump, restore};
use crate::support::commands::call;
use crate::support::{Client, Reply, Server};

const COMMANDS_PER_VALUE: u64 = 200;

/// In a template, `a|b` is a choice, `I` an item, `V` a number and `Q` a fraction. A trailing `*`
/// repeats the argument.
struct Kind {
    prefix: &'static str,
    create: &'static [&'static str],
    commands: &'static [&'static str],
    /// Whether both servers write the same `DUMP` payload.
    has_equal_dumps: bool,
}

const KINDS: &[Kind] = &[
    // The payload has a logarithm whose last bit depends on the math library.
    Kind {
        prefix: "BF",
        create: &[
            "RESERVE k 0.5|0.03|0.0001 1|7|100|40000 EXPANSION 1|2|3",
            "RESERVE k 0.01 50 NONSCALING",
            "ADD k I",
        ],
        commands: &[
            "ADD|EXISTS k I",
            "MADD|MEXISTS k I*",
            "INSERT k ITEMS I*",
            "INFO|CARD k",
            "SCANDUMP k 1|9|200|3000",
        ],
        has_equal_dumps: false,
    },
    Kind {
        prefix: "CF",
        create: &[
            "RESERVE k 64|100|70000 BUCKETSIZE 2|3|4 MAXITERATIONS 1|5|20 EXPANSION 0|1|2|3",
            "ADD k I",
        ],
        commands: &[
            "ADD|ADDNX|EXISTS k I",
            "INSERT|INSERTNX k ITEMS I*",
            "MEXISTS k I*",
            "DEL k I",
            "DEL|COUNT k I",
            "INFO|DEBUG|COMPACT k",
        ],
        has_equal_dumps: true,
    },
    Kind {
        prefix: "CMS",
        create: &["INITBYDIM k 1|30|9000 1|4", "INITBYPROB k 0.3|0.004 0.5|0.125|0.003"],
        commands: &[
            "INCRBY k I 0|1|77 I 1|100000",
            "QUERY k I*",
            "INFO k",
            "MERGE k 2 k k WEIGHTS 2 -1|-3",
        ],
        has_equal_dumps: true,
    },
    // The peer's decay is random unless the bucket always or never decays. With decay, its heap is
    // only ordered for a `k` of up to 3. Its payload contains addresses.
    Kind {
        prefix: "TOPK",
        create: &["RESERVE k 1|3 20|5000 1|3 1", "RESERVE k 3|20 8|50|900 2|5 1e-100"],
        commands: &["ADD k I*", "INCRBY k I 1|3|500", "QUERY k I*", "LIST k WITHCOUNT", "INFO k"],
        has_equal_dumps: false,
    },
    // The peer merges its buffer when the test reads the value after each command.
    Kind {
        prefix: "TDIGEST",
        create: &["CREATE k COMPRESSION 5|30|100"],
        commands: &[
            "ADD k V V*",
            "QUANTILE k 0|1 Q*",
            "CDF|RANK|REVRANK k V*",
            "BYRANK|BYREVRANK k 0|2|17|100|900",
            "TRIMMED_MEAN k Q Q",
            "MIN|MAX k",
        ],
        has_equal_dumps: true,
    },
];

fn expand(kind: &Kind, templates: &[&str], rng: &mut StdRng) -> Vec<String> {
    let mut args = Vec::new();
    for word in templates.choose(rng).expect("there are templates").split(' ') {
        for _ in 0..if word.ends_with('*') { rng.random_range(1..9) } else { 1 } {
            let choices: Vec<_> = word.trim_end_matches('*').split('|').collect();
            args.push(match *choices.choose(rng).expect("there is a choice") {
                "I" => {
                    let number = rng.random_range(0..300);
                    format!("{number}{}", "é".repeat(number % 11))
                }
                "V" => (rng.random_range(-3.0..9.0_f64).powi(3)).to_string(),
                "Q" => rng.random::<f64>().to_string(),
                word => word.to_owned(),
            });
        }
    }
    args[0] = format!("{}.{}", kind.prefix, args[0]);
    args
}

/// Compares replies, and allows rounding errors in doubles.
fn agree(ours: &Reply, theirs: &Reply) -> bool {
    let number = |reply: &Reply| reply.to_string().trim_matches(['"', ',']).parse::<f64>().ok();
    match (ours, theirs, number(ours), number(theirs)) {
        (Reply::Array(ours), Reply::Array(theirs), ..) if ours.len() == theirs.len() => {
            ours.iter().zip(theirs).all(|(ours, theirs)| agree(ours, theirs))
        }
        (.., Some(ours), Some(theirs)) if (ours - theirs).abs() < 1e-9 => true,
        _ => ours.to_string() == theirs.to_string(),
    }
}

/// The peer converts a rank to a quantile, which is inexact. Returns the command that it runs.
fn rank_as_quantile(client: &mut Client, command: &[String]) -> Option<[String; 3]> {
    let rank: i64 = command[0].contains(".BY").then(|| command[2].parse().expect("a rank"))?;
    let total: i64 =
        call(client, "TDIGEST.RANK k inf").trim_matches(['[', ':', ']']).parse().ok()?;
    let rank = if command[0] == "TDIGEST.BYRANK" { rank } else { total - 1 - rank };
    Some(["TDIGEST.QUANTILE".into(), "k".into(), (rank as f64 / total as f64).to_string()])
}

fn compare_value(kind: &Kind, ours: &mut Client, theirs: &mut Client, rng: &mut StdRng) {
    let create = expand(kind, kind.create, rng);
    assert_eq!(ours.call(&create), theirs.call(&create), "{create:?}");
    for _ in 0..COMMANDS_PER_VALUE {
        let command = expand(kind, kind.commands, rng);
        let replies = (ours.call(&command), theirs.call(&command));
        // The peer counts a bucket twice if it is both buckets of an item.
        let is_counted_twice = command[0] == "CF.COUNT"
            && matches!(replies, (Reply::Int(ours), Reply::Int(theirs)) if (ours..=2 * ours).contains(&theirs));
        let is_rounded = rank_as_quantile(ours, &command)
            .is_some_and(|quantile| agree(&ours.call(&quantile), &replies.1));
        assert!(
            agree(&replies.0, &replies.1) || is_counted_twice || is_rounded,
            "{create:?} {command:?}\nours {}\npeer {}",
            replies.0,
            replies.1
        );
        let [our_dump, their_dump] = [dump(ours, "k"), dump(theirs, "k")];
        // The footer has the RDB version and the checksum.
        let is_equal = our_dump[..our_dump.len() - 10] == their_dump[..their_dump.len() - 10];
        assert!(is_equal || !kind.has_equal_dumps, "{create:?} {command:?}: the values differ");
        if rng.random_bool(0.05) {
            restore(ours, "k", &their_dump);
            // A Top-K that the peer has restored no longer decays.
            if kind.prefix != "TOPK" || create[5] != "1" {
                restore(theirs, "k", &our_dump);
            }
        }
    }
    if matches!(kind.prefix, "BF" | "CF") {
        ours.call(&[&format!("{}.ADD", kind.prefix), "k", "x"]);
        call(theirs, "DEL k");
        copy_in_chunks(kind.prefix, ours, theirs);
        let before = dump(ours, "k");
        call(ours, "DEL k");
        copy_in_chunks(kind.prefix, theirs, ours);
        assert!(dump(ours, "k") == before, "{create:?}: the chunks changed the filter");
    }
}

#[test]
#[ignore = "needs Redis Stack in TSUBAME_REDIS_STACK"]
fn random_commands_agree_with_redis_stack() {
    let number =
        |name, default| std::env::var(name).map_or(default, |it| it.parse().expect("a number"));
    let peer = PathBuf::from(std::env::var_os("TSUBAME_REDIS_STACK").expect("the peer is named"));
    let options = ["--rdbcompression", "no"];
    let servers = [Server::start(&options), Server::start_binary(&peer, &options)];
    let [ours, theirs] = &mut servers.each_ref().map(Server::client);
    let seed = number("TSUBAME_DIFF_SEED", 1);
    println!("seed {seed}");
    let rng = &mut StdRng::seed_from_u64(seed);
    let rounds = number("TSUBAME_DIFF_STEPS", 20_000) / COMMANDS_PER_VALUE;
    for (round, kind) in (0..rounds).zip(KINDS.iter().cycle()) {
        for client in [&mut *ours, &mut *theirs] {
            call(client, &format!("HELLO {}", 2 + round % 2));
            call(client, "DEL k");
        }
        compare_value(kind, ours, theirs, rng);
    }
}
