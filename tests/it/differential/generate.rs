//! Generates random commands. Templates are filled with boundary values, and some commands are then
//! mutated to be invalid.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use tsubame_storage::rdb::Checksum;

use super::templates::{self, Rule, Template};

/// A request and the rule for comparing its replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) rule: Rule,
}

/// A sequence of commands that is determined by a seed.
#[derive(Debug, Clone)]
pub(crate) struct Case {
    pub(crate) resp3: bool,
    pub(crate) commands: Vec<Command>,
}

/// The columns of the reference table that the generator needs.
#[derive(Debug, Clone)]
pub(crate) struct KnownCommand {
    pub(crate) name: String,
    pub(crate) arity: i64,
}

const INTEGERS: &[&str] = &[
    "0",
    "1",
    "2",
    "3",
    "5",
    "-1",
    "-2",
    "10",
    "100",
    "-100",
    "127",
    "128",
    "255",
    "4095",
    "32767",
    "32768",
    "-32769",
    "8388607",
    "8388608",
    "2147483647",
    "2147483648",
    "-2147483649",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775808",
    "-9223372036854775809",
    "18446744073709551616",
    "01",
    "+1",
    "-0",
    " 1",
    "1 ",
    "",
    "abc",
    "1.0",
    "0x10",
    "1e3",
];
const FLOATS: &[&str] = &[
    "0",
    "1",
    "-1",
    "0.1",
    "0.5",
    "1.5",
    "-2.25",
    "3.0",
    "1e3",
    "1E-3",
    "5.0e-324",
    "1.7976931348623157e308",
    "1e309",
    "1e17",
    "123456789012345678",
    "0.1e-20",
    "inf",
    "-inf",
    "+inf",
    "infinity",
    "nan",
    "-nan",
    "",
    " 1",
    "1 ",
    "abc",
    "0x1p3",
    "0x10",
    "-0",
    "-0.0",
    "1e-7",
    "100000000000000000000",
    "3.141592653589793238462643",
    "9007199254740993",
    "1.",
    ".5",
    "1e",
];
const TEXTS: &[&str] = &[
    "a",
    "b",
    "c",
    "hello",
    "",
    "x y",
    "WITHSCORES",
    "a\r\nb",
    "\u{e9}",
    "*",
    "nan",
    "-",
    "+",
    "foo:bar",
];

/// DUMP payloads without the version and checksum.
const PAYLOADS: &[&[u8]] = &[
    b"\x00\xC0\x01",
    b"\x00\x05hello",
    b"\x00\xC3\x09\x40\xC8\x01aa\xE0\xBD\x00\x01aa",
    b"\x01\x02\x01a\xC0\x05",
    b"\x02\x02\x01a\x01b",
    b"\x03\x02\x01a\x031.5\x01b\xFF",
    b"\x04\x01\x01a\x01x",
    b"\x05\x02\x01a\0\0\0\0\0\0\xF0\x3F\x01b\0\0\0\0\0\0\0\x80",
    b"\x0B\x0C\x02\0\0\0\x02\0\0\0\x01\0\x02\0",
    b"\x10\x11\x11\0\0\0\x04\0\x81a\x02\x01\x01\x81b\x02\x02\x01\xFF",
    b"\x11\x11\x11\0\0\0\x04\0\x81a\x02\x01\x01\x81b\x02\x02\x01\xFF",
    b"\x12\x02\x02\x0D\x0D\0\0\0\x02\0\x81a\x02\x81b\x02\xFF\x01\x05plain",
    b"\x14\x0D\x0D\0\0\0\x02\0\x81a\x02\x81b\x02\xFF",
    b"\x16\x01\x01a\x01x\x00\x50\x39\x27\x8C\x04\x00\x00",
    // Corrupt payloads: duplicate elements, no elements, an odd element count, an unknown type, an
    // invalid length.
    b"\x02\x02\x01a\x01a",
    b"\x04\x00",
    b"\x10\x0A\x0A\0\0\0\x01\0\x81a\x02\xFF",
    b"\x63\x00",
    b"\x00\x82",
    b"",
];

pub(crate) struct Generator<'a> {
    rng: StdRng,
    with_scripts: bool,
    known: &'a [KnownCommand],
    /// The milliseconds part of the last generated stream ID.
    last_ms: u64,
}

/// Rewrites arguments that trigger Valkey quirks that are not worth copying. Valkey saturates
/// BITFIELD to the wrong end for the minimum integer, runs out of memory for an XAUTOCLAIM count in
/// the millions, and changes the encoding of a sorted set that SORT has read.
fn avoid_quirks(args: &mut [Vec<u8>]) {
    match args[0].as_slice() {
        b"BITFIELD" => {
            let minimums = args.iter_mut().filter(|arg| *arg == b"-9223372036854775808");
            minimums.for_each(|arg| *arg = b"-9223372036854".to_vec());
        }
        b"XAUTOCLAIM" => {
            let counts = args.iter_mut().skip(6).filter(|arg| arg.len() > 6);
            counts.for_each(|arg| *arg = b"1000".to_vec());
        }
        b"SORT" | b"SORT_RO" => {
            let set = args.get_mut(1).filter(|key| key.starts_with(b"z"));
            set.into_iter().for_each(|key| key[0] = b'l');
        }
        _ => {}
    }
}

impl<'a> Generator<'a> {
    pub(crate) fn new(seed: u64, known: &'a [KnownCommand]) -> Self {
        Generator { rng: StdRng::seed_from_u64(seed), with_scripts: false, known, last_ms: 0 }
    }

    pub(crate) fn case(&mut self, length: usize) -> Case {
        let resp3 = self.rng.random_bool(0.5);
        // A case uses only a few command families, so that its commands share keys.
        let families: &[&[Template]] = match self.rng.random_range(0..24) {
            0 => &[templates::STRINGS],
            1 => &[templates::STRINGS, templates::GENERIC],
            2 => &[templates::LISTS, templates::BLOCKING],
            3 => &[templates::LISTS, templates::GENERIC],
            4 => &[templates::HASHES],
            5 => &[templates::HASHES, templates::GENERIC],
            6 => &[templates::SETS, templates::GENERIC],
            7 => &[templates::ZSETS],
            8 => &[templates::ZSETS, templates::SETS, templates::GENERIC],
            9 => &[templates::CONNECTION, templates::METADATA, templates::STRINGS],
            11 => &[templates::SORTING],
            12 => &[
                templates::SORTING,
                templates::LISTS,
                templates::SETS,
                templates::ZSETS,
                templates::HASHES,
                templates::GENERIC,
            ],
            10 => &[templates::STRINGS, templates::LISTS, templates::HASHES, templates::ZSETS],
            13 => &[templates::STREAMS, templates::BLOCKING],
            14 => &[templates::STREAMS, templates::GENERIC],
            15 | 16 => &[templates::STREAMS],
            17 => &[templates::BITMAPS],
            18 => &[templates::BITMAPS, templates::STRINGS, templates::GENERIC],
            19 => &[templates::HYPERLOGLOGS],
            20 => &[templates::HYPERLOGLOGS, templates::BITMAPS, templates::GENERIC],
            21 => &[templates::GEO],
            22 => &[templates::GEO, templates::ZSETS, templates::GENERIC],
            _ => &[
                templates::STRINGS,
                templates::GENERIC,
                templates::LISTS,
                templates::BLOCKING,
                templates::HASHES,
                templates::SETS,
                templates::ZSETS,
                templates::STREAMS,
                templates::BITMAPS,
                templates::HYPERLOGLOGS,
                templates::GEO,
            ],
        };
        Case { resp3, commands: self.commands(families, length) }
    }

    /// Returns at least `length` commands from these templates.
    pub(crate) fn commands(&mut self, families: &[&[Template]], length: usize) -> Vec<Command> {
        let with_transactions = self.rng.random_bool(0.3);
        self.with_scripts = self.rng.random_bool(0.3);
        let mut commands = Vec::with_capacity(length);
        while commands.len() < length {
            if with_transactions && self.rng.random_bool(0.08) {
                self.transaction(families, &mut commands);
            } else if self.with_scripts && self.rng.random_bool(0.3) {
                let script = self.script(families);
                commands.push(script);
            } else if self.rng.random_bool(0.02) {
                commands.push(self.wrong_arity());
            } else {
                commands.push(self.command(families));
            }
        }
        commands
    }

    fn command(&mut self, families: &[&[Template]]) -> Command {
        let family = *families.choose(&mut self.rng).expect("a case has families");
        let total: u32 = family.iter().map(|template| template.weight).sum();
        let mut at = self.rng.random_range(0..total);
        let template = family
            .iter()
            .find(|template| {
                let hit = at < template.weight;
                at = at.saturating_sub(template.weight);
                hit
            })
            .expect("the weights add up");
        let tokens: Vec<&str> = template.text.split_whitespace().collect();
        let mut args = Vec::new();
        self.expand(&tokens, &mut args);
        // Some commands are unsafe to mutate:
        // - HSETEX and HGETEX: Valkey may parse the key as an option.
        // - SPOP would pop at random, and a count of random picks could be in the billions.
        // - An idle time may have elapsed on one server but not yet on the other.
        // - BLPOP may block forever, and HELLO or CLIENT may report process details.
        // - SETBIT and BITFIELD could create strings of hundreds of megabytes.
        // - PFDEBUG SIMD gets two replies from Valkey.
        let is_fragile = std::ptr::eq(family.as_ptr(), templates::BLOCKING.as_ptr())
            || template.text.contains("#wait")
            || matches!(
                args[0].as_slice(),
                b"HELLO"
                    | b"CLIENT"
                    | b"COMMAND"
                    | b"SCAN"
                    | b"SPOP"
                    | b"SRANDMEMBER"
                    | b"HSCAN"
                    | b"SSCAN"
                    | b"ZSCAN"
                    | b"HRANDFIELD"
                    | b"ZRANDMEMBER"
                    | b"HSETEX"
                    | b"HGETEX"
                    | b"XCLAIM"
                    | b"XAUTOCLAIM"
                    | b"XPENDING"
                    | b"SETBIT"
                    | b"BITFIELD"
                    | b"PFDEBUG"
            )
            || template.rule == Rule::Shape;
        if !is_fragile && self.rng.random_bool(0.06) {
            self.mutate(&mut args);
            // With `*`, the servers would generate different IDs.
            if args[0] == b"XADD" {
                args.iter_mut().filter(|arg| *arg == b"*").for_each(|arg| arg.push(b'*'));
            }
        }
        avoid_quirks(&mut args);
        if self.rng.random_bool(0.1) {
            args[0].make_ascii_lowercase();
        }
        let is_encoding_query = template.text.starts_with("OBJECT ENCODING") && self.with_scripts;
        let rule = if is_encoding_query { Rule::EncodingAfterScript } else { template.rule };
        Command { args, rule }
    }

    /// Expands one nesting level of a template, and recurses into brackets.
    fn expand(&mut self, tokens: &[&str], args: &mut Vec<Vec<u8>>) {
        let mut index = 0;
        while index < tokens.len() {
            let token = tokens[index];
            let closing = match token {
                "[" => "]",
                "(" => ")",
                "{" => "}",
                "{{" => "}}",
                _ => {
                    let arg = self.argument(token);
                    args.push(arg);
                    index += 1;
                    continue;
                }
            };
            let end = find_closing_token(tokens, index, token, closing);
            let inside = &tokens[index + 1..end];
            match token {
                "[" => {
                    if self.rng.random_bool(0.35) {
                        self.expand(inside, args);
                    }
                }
                "(" => {
                    let choices = alternatives(inside);
                    let choice =
                        *choices.choose(&mut self.rng).expect("there is at least one alternative");
                    self.expand(choice, args);
                }
                "{" => {
                    for _ in 0..self.rng.random_range(1..=3) {
                        self.expand(inside, args);
                    }
                }
                // Enough repetitions to outgrow the compact encodings.
                _ => {
                    for _ in 0..self.rng.random_range(20..=160) {
                        self.expand(inside, args);
                    }
                }
            }
            index = end + 1;
        }
    }

    fn argument(&mut self, token: &str) -> Vec<u8> {
        let rng = &mut self.rng;
        let text = match token {
            key if key.starts_with('$') => return self.key(token),
            "#v" => return self.value(),
            "#dump" => {
                let content = PAYLOADS.choose(rng).expect("not empty");
                let mut payload = [content, &b"\x50\x00"[..]].concat();
                let checksum = Checksum::compute(&payload) ^ u64::from(rng.random_ratio(1, 20));
                payload.extend_from_slice(&checksum.to_le_bytes());
                return payload;
            }
            "#i" => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
            "#f" => (*FLOATS.choose(rng).expect("not empty")).to_owned(),
            "#score" => match rng.random_range(0..10) {
                0 => (*FLOATS.choose(rng).expect("not empty")).to_owned(),
                1..4 => format!("{}.{}", rng.random_range(-9..99), rng.random_range(0..999)),
                _ => rng.random_range(-5..30).to_string(),
            },
            // A count of random picks. A negative count is returned in full, so keep it small.
            "#rnd" => match rng.random_range(0..8) {
                0 => (*["abc", "-9223372036854775808", "9223372036854775807", ""]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                _ => rng.random_range(-20..20).to_string(),
            },
            "#idx" => match rng.random_range(0..20) {
                0 => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
                _ => rng.random_range(-12..13).to_string(),
            },
            "#cnt" => match rng.random_range(0..20) {
                0 => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
                _ => rng.random_range(0..6).to_string(),
            },
            // A number of entries, sometimes more than a stream node holds.
            "#len" => match rng.random_range(0..20) {
                0 => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
                _ => rng.random_range(0..24).to_string(),
            },
            "#new" => {
                self.last_ms += rng.random_range(0..3);
                match rng.random_range(0..9) {
                    0 => self.last_ms.to_string(),
                    1 => format!("{}-{}", self.last_ms, rng.random_range(0..5)),
                    _ => format!("{}-*", self.last_ms),
                }
            }
            "#id" | "#start" | "#end" => {
                let ms = rng.random_range(0..=self.last_ms + 1);
                let id = match rng.random_range(0..5) {
                    0 => ms.to_string(),
                    seq => format!("{ms}-{}", seq - 1),
                };
                match (token, rng.random_range(0..12)) {
                    (_, 0) => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
                    ("#id", _) => id,
                    (_, 1..4) => format!("({id}"),
                    ("#start", 4..8) => "-".to_owned(),
                    ("#end", 4..8) => "+".to_owned(),
                    _ => id,
                }
            }
            "#wait" => "0.001".to_owned(),
            "#group" => format!("g{}", rng.random_range(0..12) / 5),
            "#consumer" => format!("c{}", rng.random_range(0..4)),
            "#offset" => match rng.random_range(0..12) {
                // Never a valid offset of hundreds of megabytes, which both servers would allocate.
                0 => (*["-1", "536870912", "9223372036854775807", "abc", "2147483648"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                _ => rng.random_range(0..40).to_string(),
            },
            // Either far enough in the future not to elapse during the run, or already in the past.
            "#secs" => match rng.random_range(0..16) {
                0 => (*[
                    "0",
                    "-1",
                    "-100",
                    "9223372036854775807",
                    "-9223372036854775808",
                    "2147483648",
                    "abc",
                    "",
                    "1.0",
                ]
                .choose(rng)
                .expect("not empty"))
                .to_owned(),
                _ => rng.random_range(1_000_000..9_000_000).to_string(),
            },
            "#at" => match rng.random_range(0..10) {
                0 => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
                _ => rng.random_range(4_000_000_000_i64..9_000_000_000).to_string(),
            },
            "#ms" => match rng.random_range(0..10) {
                0 => (*INTEGERS.choose(rng).expect("not empty")).to_owned(),
                _ => rng.random_range(4_000_000_000_000_i64..9_000_000_000_000).to_string(),
            },
            "#db" => (*["0", "0", "1", "1", "2", "15", "16", "-1", "abc", "99999999999"]
                .choose(rng)
                .expect("not empty"))
            .to_owned(),
            "#fld" | "#mem" => match rng.random_range(0..14) {
                0 => return self.value(),
                1 => rng.random_range(-40_000..40_000).to_string(),
                2 => format!("member:{}", rng.random_range(0..300)),
                _ => ((b'a' + rng.random_range(0..12)) as char).to_string(),
            },
            "#bound" => match rng.random_range(0..12) {
                0 => "-inf".to_owned(),
                1 => "+inf".to_owned(),
                2 => (*["abc", "nan", "(", "((1", "", "(inf", "1e400"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                3..6 => format!("({}", rng.random_range(-5..30)),
                _ => rng.random_range(-5..30).to_string(),
            },
            "#lex" => match rng.random_range(0..10) {
                0 => "-".to_owned(),
                1 => "+".to_owned(),
                2 => (*["a", "", "[", "(", "((", "+a"].choose(rng).expect("not empty")).to_owned(),
                n => format!(
                    "{}{}",
                    if n < 6 { "[" } else { "(" },
                    (b'a' + rng.random_range(0..12)) as char
                ),
            },
            // The last two offsets exceed the maximum string size.
            "#bit" => match rng.random_range(0..14) {
                0 => (*["-1", "abc", "", "01", "4294967296", "9223372036854775807"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                1 => rng.random_range(0..3000).to_string(),
                _ => rng.random_range(0..200).to_string(),
            },
            "#nth" => match rng.random_range(0..14) {
                0 => (*["#-1", "#", "#abc", "##1", "#9223372036854775807"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                _ => format!("#{}", rng.random_range(0..20)),
            },
            "#int" => match rng.random_range(0..14) {
                0 => (*["u64", "i65", "i0", "u0", "x8", "i", "", "U8", "i08", "i-1", "8"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                1 => {
                    (*["i64", "u63", "i1", "u1", "i63"].choose(rng).expect("not empty")).to_owned()
                }
                n if n < 8 => format!("u{}", rng.random_range(1..64)),
                _ => format!("i{}", rng.random_range(1..65)),
            },
            // Most locations are close together, so that searches find some. They have enough
            // digits to be distinct, because the order of equal distances is undefined.
            "#lon" => match rng.random_range(0..30) {
                0 => (*["180.0001", "-180.0001", "abc", "", "nan", "inf", "1e400"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                1..5 => format!("{:.7}", rng.random_range(-180.0..180.0)),
                _ => format!("{:.7}", rng.random_range(10.0..20.0)),
            },
            "#lat" => match rng.random_range(0..30) {
                0 => (*["85.0511288", "-85.06", "90", "abc", "", "-inf"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                1..5 => format!("{:.7}", rng.random_range(-85.0..85.0)),
                _ => format!("{:.7}", rng.random_range(35.0..45.0)),
            },
            "#far" => match rng.random_range(0..20) {
                0 => (*["0", "-1", "abc", "", "inf", "1e400", "1e300", "-0"]
                    .choose(rng)
                    .expect("not empty"))
                .to_owned(),
                _ => format!("{:.3}", 10f64.powf(rng.random_range(0.0..7.5))),
            },
            "#unit" => (*["m", "m", "km", "km", "ft", "mi", "M", "Km", "x"]
                .choose(rng)
                .expect("not empty"))
            .to_owned(),
            "#pat" => (*["*", "k*", "?", "[a-f]*", "*1", "[^a]", "\\*", "[", "a", "s?", "*:*", ""]
                .choose(rng)
                .expect("not empty"))
            .to_owned(),
            "#name" => {
                let known = self.known.choose(rng).expect("the table is not empty");
                known.name.to_lowercase().replace(' ', "|")
            }
            literal => literal.to_owned(),
        };
        text.into_bytes()
    }

    /// Returns a key of the token's type, or occasionally of another type to provoke WRONGTYPE.
    fn key(&mut self, token: &str) -> Vec<u8> {
        let family = match token {
            // A set or a sorted set, for commands that accept both.
            "$u" => *["t", "z", "z"].choose(&mut self.rng).expect("not empty"),
            "$k" => *["s", "s", "l", "l", "h", "h", "t", "t", "z", "z", "m", "m", "b", "p", "g"]
                .choose(&mut self.rng)
                .expect("not empty"),
            // Sorted sets whose members all have the same score. Lexicographic ranges are defined
            // only on these.
            "$x" => "x",
            // Short strings, because LCS takes time proportional to the product of both lengths,
            // and debug builds are slow.
            "$c" => "c",
            // Lists and sets that nearly always hold only numbers, so that they can be sorted
            // numerically.
            "$n" => "n",
            "$q" => "q",
            own if self.rng.random_bool(0.96) => &own[1..],
            _ => *["s", "l", "h", "t", "z", "m"].choose(&mut self.rng).expect("not empty"),
        };
        match self.rng.random_range(0..12) {
            0 => [family.as_bytes(), b"\x00\xff\r\n"].concat(),
            number => format!("{family}{}", number % 4).into_bytes(),
        }
    }

    fn value(&mut self) -> Vec<u8> {
        match self.rng.random_range(0..24) {
            0 => (0..self.rng.random_range(0..12)).map(|_| self.rng.random()).collect(),
            1 => vec![
                b'x';
                *[31, 43, 44, 45, 63, 64, 65, 127, 128, 300]
                    .choose(&mut self.rng)
                    .expect("not empty")
            ],
            2 => vec![b'y'; *[4095, 8192, 9000, 20_000].choose(&mut self.rng).expect("not empty")],
            3..7 => INTEGERS.choose(&mut self.rng).expect("not empty").as_bytes().to_vec(),
            7..9 => FLOATS.choose(&mut self.rng).expect("not empty").as_bytes().to_vec(),
            9..12 => self.rng.random_range(-1000..100_000).to_string().into_bytes(),
            _ => TEXTS.choose(&mut self.rng).expect("not empty").as_bytes().to_vec(),
        }
    }

    /// Corrupts a request, to check that both servers reject it in the same way.
    fn mutate(&mut self, args: &mut Vec<Vec<u8>>) {
        let at = self.rng.random_range(0..args.len());
        match self.rng.random_range(0..5) {
            0 if args.len() > 1 => {
                args.remove(at.max(1));
            }
            1 => args.insert(at.max(1), args[at].clone()),
            2 if at > 0 => args[at] = self.value(),
            3 if at > 1 => args.swap(at, at - 1),
            _ => {
                let junk = self.value();
                args.push(junk);
            }
        }
    }

    fn wrong_arity(&mut self) -> Command {
        let known = self.known.choose(&mut self.rng).expect("the table is not empty").clone();
        let mut args: Vec<Vec<u8>> =
            known.name.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
        let bare = templates::NEVER_BARE.contains(&known.name.as_str())
            || known.arity.abs() <= args.len() as i64;
        let arg_count = if bare {
            // Use too many arguments, which only a fixed arity rejects.
            if known.arity < 0 {
                return Command {
                    args: vec![b"PING".to_vec(), b"1".to_vec(), b"2".to_vec()],
                    rule: Rule::Exact,
                };
            }
            known.arity + 1
        } else if known.arity > 0 && self.rng.random_bool(0.5) {
            known.arity + 1
        } else {
            known.arity.abs() - 1
        };
        while (args.len() as i64) < arg_count {
            args.push(b"1".to_vec());
        }
        Command { args, rule: Rule::Exact }
    }

    fn transaction(&mut self, families: &[&[Template]], commands: &mut Vec<Command>) {
        let plain = |text: &str| Command {
            args: text.split(' ').map(|arg| arg.as_bytes().to_vec()).collect(),
            rule: Rule::Exact,
        };
        if self.rng.random_bool(0.3) {
            let mut watch = plain("WATCH");
            watch.args.push(self.key("$k"));
            commands.push(watch);
            if self.rng.random_bool(0.5) {
                commands.push(self.command(families));
            }
            if self.rng.random_bool(0.2) {
                commands.push(plain("UNWATCH"));
            }
        }
        commands.push(plain("MULTI"));
        for _ in 0..self.rng.random_range(0..6) {
            let command = if self.rng.random_bool(0.05) {
                self.wrong_arity()
            } else {
                self.command(families)
            };
            commands.push(command);
        }
        if self.rng.random_bool(0.05) {
            commands.push(plain(
                ["MULTI", "WATCH x", "UNWATCH", "EXEC extra"]
                    .choose(&mut self.rng)
                    .expect("not empty"),
            ));
        }
        commands.push(plain(if self.rng.random_bool(0.1) { "DISCARD" } else { "EXEC" }));
        if self.rng.random_bool(0.05) {
            commands.push(plain(["EXEC", "DISCARD"].choose(&mut self.rng).expect("not empty")));
        }
    }

    fn script(&mut self, families: &[&[Template]]) -> Command {
        let (body, rule, rest) = match self.rng.random_range(0..10) {
            0..4 => {
                let body = *templates::SCRIPTS.choose(&mut self.rng).expect("not empty");
                // A Lua table with string keys is unordered, so ignore the order for scripts that
                // may return one.
                let rule = if body.contains("HGETALL") { Rule::Pairs } else { Rule::Exact };
                (body, rule, None)
            }
            _ => {
                let mut inner = self.command(families);
                // When called from a script, Valkey's MSETNX does not always use the integer
                // encoding.
                while inner.args[0].eq_ignore_ascii_case(b"MSETNX") {
                    inner = self.command(families);
                }
                let body = if self.rng.random_bool(0.5) {
                    "return redis.pcall(unpack(ARGV))"
                } else {
                    "return redis.call(unpack(ARGV))"
                };
                let rule = match inner.rule {
                    Rule::MultisetIfTable => Rule::Multiset,
                    Rule::PairsIfTable => Rule::Pairs,
                    other => other,
                };
                (body, rule, Some(inner.args))
            }
        };
        let name = if self.rng.random_bool(0.15) { "EVAL_RO" } else { "EVAL" };
        let mut args = vec![name.as_bytes().to_vec(), body.as_bytes().to_vec()];
        match rest {
            Some(inner) => {
                args.push(b"0".to_vec());
                args.extend(inner);
            }
            None => {
                args.push(b"1".to_vec());
                let key = self.key("$k");
                args.push(key);
                let value = self.value();
                args.push(value);
            }
        }
        Command { args, rule }
    }
}

fn find_closing_token(tokens: &[&str], open: usize, opening: &str, closing: &str) -> usize {
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate().skip(open) {
        if *token == opening {
            depth += 1;
        } else if *token == closing {
            depth -= 1;
            if depth == 0 {
                return index;
            }
        }
    }
    panic!("unbalanced template: {}", tokens.join(" "));
}

fn alternatives<'t, 's>(tokens: &'t [&'s str]) -> Vec<&'t [&'s str]> {
    let mut depth = 0;
    let mut choices = Vec::new();
    let mut start = 0;
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            "(" | "[" | "{" | "{{" => depth += 1,
            ")" | "]" | "}" | "}}" => depth -= 1,
            "|" if depth == 0 => {
                choices.push(&tokens[start..index]);
                start = index + 1;
            }
            _ => {}
        }
    }
    choices.push(&tokens[start..]);
    choices
}
