//! Sends the same random vector set commands to Tsubame and Redis 8.8, and compares the replies.
//! The servers exchange their `DUMP` payloads regularly, and continue with each other's graph.
//!
//! `TSUBAME_DIFF_STEPS` and `TSUBAME_DIFF_SEED` set the number of commands and the seed. The
//! generator avoids the differences that `docs/compatibility.md` lists.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::support::{Client, Reply, Server};

const COMMANDS_PER_SET: u64 = 500;
const COMMANDS_PER_EXCHANGE: u64 = 100;

/// The servers add the products of a score in different orders.
const SCORE_TOLERANCE: f64 = 1e-6;

/// `E` is an element, `V` a vector, `A` an attribute, `F` a filter, `L` a lexicographic bound, `R`
/// the `REDUCE` option and `O` the other settings.
const TEMPLATES: &[&str] = &[
    "VADD k R V E O",
    "VADD k R V E O SETATTR A",
    "VADD k R V E O SETATTR A EF 20",
    "VREM k E",
    "VSETATTR k E A",
    "VGETATTR k E",
    "VEMB k E",
    "VEMB k E RAW",
    "VISMEMBER k E",
    "VCARD k",
    "VDIM k",
    "VRANGE k L L 7",
    "VSIM k V TRUTH COUNT 999 WITHSCORES",
    "VSIM k ELE E TRUTH COUNT 999 WITHSCORES FILTER F",
    "VSIM k V TRUTH COUNT 999 WITHSCORES FILTER F",
];

struct Generator {
    rng: StdRng,
    dimensions: usize,
    reduce: String,
    settings: String,
}

impl Generator {
    fn pick(&mut self, words: &str) -> String {
        let words: Vec<&str> = words.split(' ').collect();
        words.choose(&mut self.rng).expect("there are words").to_string()
    }

    fn start_set(&mut self) {
        self.dimensions = self.rng.random_range(1..140);
        let reduced = self.rng.random_range(1..=3 * self.dimensions);
        self.reduce =
            if reduced < self.dimensions { format!("REDUCE {reduced}") } else { "".into() };
        self.settings = format!("{} M {}", self.pick("Q8 NOQUANT BIN"), self.pick("4 5 16 200"));
    }

    fn filter(&mut self, depth: usize) -> String {
        match self.rng.random_range(0..if depth == 0 { 1 } else { 6 }) {
            0 => self.pick(r#".a .a .b .c 0 1 -2 2.5 "x" '1' "" null [1,"x"]"#),
            1 => format!("not ({} )", self.filter(depth - 1)),
            2 => format!("({} )", self.filter(depth - 1)),
            _ => {
                let operator = self.pick("or and || && == != < <= > >= in + - * / % **");
                format!("{} {operator} {}", self.filter(depth - 1), self.filter(depth - 1))
            }
        }
    }

    fn command(&mut self) -> Vec<String> {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(String::from));
        let (template, mut args) = (TEMPLATES.choose(&mut self.rng).expect("some"), Vec::new());
        for word in template.split(' ') {
            match word {
                "E" => args.push(self.rng.random_range(0..80).to_string()),
                "L" => args.push(format!("{}{}", self.pick("[ ("), self.rng.random_range(0..80))),
                "F" => args.push(self.filter(3)),
                "R" => args.extend(words(&self.reduce)),
                "O" => args.extend(words(&self.settings)),
                "A" => {
                    let values = r#"0 1 -2 2.5 "x" "xy" "1" "" true null [1,"x"] {}"#;
                    args.push(format!(
                        r#"{{"a":{},"b":{}}}"#,
                        self.pick(values),
                        self.pick(values)
                    ));
                }
                "V" => {
                    args.extend(["VALUES".to_owned(), self.dimensions.to_string()]);
                    let component = |_| self.rng.random_range(-9f32..9.0).to_string();
                    args.extend((0..self.dimensions).map(component));
                }
                _ => args.push(word.to_owned()),
            }
        }
        args
    }
}

/// Returns the names and scores in a reply of VSIM, sorted by name.
fn scores(reply: &Reply) -> Option<Vec<(String, f64)>> {
    let pairs: Vec<_> = match reply {
        Reply::Map(pairs) => pairs.iter().map(|(name, score)| (name, score)).collect(),
        Reply::Array(items) => items.chunks(2).map(|pair| (&pair[0], &pair[1])).collect(),
        _ => return None,
    };
    let parse =
        |score: &Reply| score.to_string().trim_matches(['"', ',']).parse().expect("a score");
    let mut scores = Vec::from_iter(pairs.iter().map(|it| (it.0.to_string(), parse(it.1))));
    scores.sort_by(|a, b| a.0.cmp(&b.0));
    Some(scores)
}

fn agree(command: &[String], ours: &Reply, theirs: &Reply) -> bool {
    let scores = |reply| (command[0] == "VSIM").then(|| scores(reply)).flatten();
    let Some((a, b)) = scores(ours).zip(scores(theirs)) else { return ours == theirs };
    a.len() == b.len()
        && a.iter().zip(b).all(|(a, b)| a.0 == b.0 && (a.1 - b.1).abs() < SCORE_TOLERANCE)
}

fn exchange(mut clients: [&mut Client; 2]) {
    let payloads = clients.each_mut().map(|client| client.call(&["DUMP", "k"]));
    for (client, payload) in clients.into_iter().rev().zip(payloads) {
        if let Reply::Bulk(payload) = payload {
            let restore: [&[u8]; 5] = [b"RESTORE", b"k", b"0", &payload, b"REPLACE"];
            assert_eq!(client.call(&restore).to_string(), "+OK");
        }
    }
}

#[test]
#[ignore = "needs Redis 8.8"]
fn random_commands_agree_with_redis_8() {
    let number =
        |name, default| std::env::var(name).map_or(default, |it| it.parse().expect("a number"));
    let peer = crate::support::redis();
    let servers = [Server::start(&[]), Server::start_binary(&peer, &[])];
    let [ours, theirs] = &mut servers.each_ref().map(Server::client);
    let seed = number("TSUBAME_DIFF_SEED", 1);
    let (rng, reduce, settings) = (StdRng::seed_from_u64(seed), String::new(), String::new());
    let mut generator = Generator { rng, dimensions: 1, reduce, settings };
    for step in 0..number("TSUBAME_DIFF_STEPS", 20_000) {
        if step.is_multiple_of(COMMANDS_PER_SET) {
            generator.start_set();
            for client in [&mut *ours, &mut *theirs] {
                client.call(&["HELLO", &(2 + step / COMMANDS_PER_SET % 2).to_string()]);
                client.call(&["DEL", "k"]);
            }
        } else if step.is_multiple_of(COMMANDS_PER_EXCHANGE) {
            exchange([ours, theirs]);
        }
        let command = generator.command();
        let (a, b) = (ours.call(&command), theirs.call(&command));
        assert!(
            agree(&command, &a, &b),
            "seed {seed}, step {step}: {command:?}\nours {a}\npeer {b}"
        );
    }
}
