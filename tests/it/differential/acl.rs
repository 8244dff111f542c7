//! Applies random ACL rules on both servers, and compares the resulting users and permission
//! checks.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};

use super::{ServerPair, env_number, first_seed};
use crate::support::{Client, Reply};

/// Number of ACL SETUSER commands per case, and of ACL DRYRUN commands after each.
const CHANGES: usize = 12;
const CALLS: usize = 25;
const STEPS_DEFAULT: usize = 30_000;

const FLAGS: &str = "on off ON nopass resetpass reset >a >b <a #zz \
    #ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb clearselectors \
    sanitize-payload skip-sanitize-payload blah ( )";
const RESOURCES: &str = "~a* ~b ~* %R~a* %W~a* %RW~b %R~* %W~* %rw~* %R~b %X~a %~a allkeys resetkeys &a* &b \
    &* allchannels resetchannels alldbs resetdbs db=0 db=1 db=0,1 db=2,0 db=x db=-1";
const CATEGORIES: &str = "all keyspace read write set sortedset list hash string bitmap hyperloglog geo stream \
    pubsub admin fast slow blocking dangerous connection transaction READ nope";
const ARGS: &str = "a ab b c 0 1 2 3 -1 * db replace store by get keys streams limit storedist count \
    weights";

struct RuleGenerator {
    rng: StdRng,
    /// Command names as written in ACL rules.
    commands: Vec<String>,
}

impl RuleGenerator {
    /// Returns a random word of a space-separated list.
    fn pick<'a>(&mut self, choices: &'a str) -> &'a str {
        choices.split(' ').choose(&mut self.rng).expect("the list is not empty")
    }

    fn command(&mut self) -> String {
        self.commands.choose(&mut self.rng).expect("the list is not empty").clone()
    }

    fn command_rule(&mut self) -> String {
        let sign = self.pick("+ + -");
        match self.rng.random_range(0..10) {
            0..4 => format!("{sign}@{}", self.pick(CATEGORIES)),
            4 => format!("{sign}{}|{}", self.command(), self.pick("a B get 0 ")),
            5 => self.pick("allcommands nocommands +select|0 +SELECT|1 -select").into(),
            6 => format!("{sign}{}", self.command().to_uppercase()),
            _ => format!("{sign}{}", self.command()),
        }
    }

    fn rule(&mut self) -> String {
        match self.rng.random_range(0..12) {
            0..2 => self.pick(FLAGS).into(),
            2..6 => self.pick(RESOURCES).into(),
            6 => {
                let count = self.rng.random_range(0..5);
                let inner: Vec<String> = (0..count)
                    .map(|_| match self.rng.random_bool(0.5) {
                        true => self.pick(RESOURCES).into(),
                        false => self.command_rule(),
                    })
                    .collect();
                format!("({})", inner.join(" "))
            }
            _ => self.command_rule(),
        }
    }

    fn setuser(&mut self, user: &str) -> Vec<String> {
        let count = self.rng.random_range(1..5);
        let rules = (0..count).map(|_| self.rule()).flat_map(|rule| {
            // A selector in parentheses may span several arguments.
            let args: Vec<String> = rule.split(' ').map(str::to_owned).collect();
            if args.len() > 2 { args } else { vec![rule] }
        });
        let rules: Vec<String> = rules.collect();
        [["ACL", "SETUSER", user].map(str::to_owned).to_vec(), rules].concat()
    }

    /// Returns an ACL DRYRUN command for a random call.
    fn dryrun(&mut self, user: &str) -> Vec<String> {
        let mut args = ["ACL", "DRYRUN", user].map(str::to_owned).to_vec();
        args.extend(self.command().split('|').map(str::to_owned));
        let count = self.rng.random_range(0..7);
        args.extend((0..count).map(|_| self.pick(ARGS).to_owned()));
        args
    }
}

/// Connections to both servers, and the changes applied to the user so far.
struct Case {
    clients: [Client; 2],
    changes: Vec<String>,
}

impl Case {
    /// Sends a command to both servers. Returns a description of the difference if the replies
    /// differ.
    fn call_both(&mut self, args: &[String]) -> Result<Reply, String> {
        let [ours, theirs] = self.clients.each_mut().map(|client| client.call(args));
        if ours == theirs || self.reference_cannot_extract_keys(args, &theirs) {
            return Ok(ours);
        }
        let (changes, line) = (self.changes.join("\n"), args.join(" "));
        Err(format!("{changes}\n{line}\n  candidate: {ours}\n  reference: {theirs}"))
    }

    /// Returns `true` if the reference allowed a call only because it cannot extract the keys. For
    /// example, Valkey lets any user create any key with `PFMERGE key`, which Tsubame denies.
    fn reference_cannot_extract_keys(&mut self, args: &[String], theirs: &Reply) -> bool {
        let is_allowed = args[1] == "DRYRUN" && *theirs == Reply::Simple(b"OK".to_vec());
        is_allowed && {
            let call = [&["COMMAND", "GETKEYS"].map(str::to_owned)[..], &args[3..]].concat();
            matches!(self.clients[1].call(&call), Reply::Error(_))
        }
    }

    fn run(&mut self, generator: &mut RuleGenerator) -> Result<usize, String> {
        let args = |line: &str| -> Vec<String> { line.split(' ').map(str::to_owned).collect() };
        self.changes.clear();
        self.call_both(&args("ACL DELUSER u"))?;
        for _ in 0..CHANGES {
            let change = generator.setuser("u");
            if matches!(self.call_both(&change)?, Reply::Simple(_)) {
                self.changes.push(change.join(" "));
            }
            self.call_both(&args("ACL LIST"))?;
            if self.call_both(&args("ACL GETUSER u"))? == Reply::NullBulk {
                continue;
            }
            self.call_both(&args(&format!("SELECT {}", generator.pick("0 0 1"))))?;
            for _ in 0..CALLS {
                self.call_both(&generator.dryrun("u"))?;
            }
        }
        Ok(CHANGES * (CALLS + 3))
    }

    /// Returns the commands that both servers have, except XREAD and XREADGROUP. Tsubame denies
    /// access to a key that they name without an ID.
    fn common_commands(&mut self) -> Vec<String> {
        let [ours, theirs] = self.clients.each_mut().map(|client| {
            let Reply::Array(names) = client.call(&["COMMAND", "LIST"]) else {
                panic!("expected an array")
            };
            let name = |reply: &Reply| match reply {
                Reply::Bulk(name) => String::from_utf8_lossy(name).into_owned(),
                other => panic!("expected a command name, got {other}"),
            };
            names.iter().map(name).collect::<BTreeSet<String>>()
        });
        let known = ours.intersection(&theirs).filter(|name| !name.starts_with("xread"));
        known.cloned().collect()
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn acl_rules_agree_against_reference() {
    let pair = ServerPair::start(&[]);
    let clients = [&pair.candidate, &pair.reference].map(|server| server.client());
    let mut case = Case { clients, changes: Vec::new() };
    let (steps, mut seed) = (env_number("TSUBAME_DIFF_STEPS", STEPS_DEFAULT), first_seed());
    let mut generator =
        RuleGenerator { rng: StdRng::seed_from_u64(seed), commands: case.common_commands() };
    let mut sent = 0;
    while sent < steps {
        generator.rng = StdRng::seed_from_u64(seed);
        match case.run(&mut generator) {
            Ok(count) => sent += count,
            Err(difference) => panic!("seed {seed}: the servers differ after\n{difference}"),
        }
        seed += 1;
    }
}
