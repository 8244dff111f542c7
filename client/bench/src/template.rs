//! Command templates with placeholders, and the weighted mix of templates.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::Rng;
use rand::rngs::SmallRng;
use tsubame_client::{Client, Command, RawKind, Slot, Value};

use crate::keys::KeyGenerator;

/// A parsed command template.
#[derive(Debug)]
pub(crate) struct Template {
    /// The template as written, without the weight.
    pub(crate) text: String,
    pub(crate) weight: f64,
    args: Vec<Vec<Part>>,
    /// The client's command table has the key positions of this command. Otherwise, arguments with
    /// a key placeholder are marked as keys.
    is_known: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Key,
    /// This many keys, as separate arguments.
    Keys(usize),
    Value,
    Counter,
    Range(i64, i64),
}

/// The sources of placeholder values.
#[derive(Debug)]
pub(crate) struct Generators {
    pub(crate) keys: KeyGenerator,
    pub(crate) value_size: (usize, usize),
    /// Random bytes from which values are sliced.
    pub(crate) random_bytes: Vec<u8>,
    /// The counter for `{n}`, shared by all tasks.
    pub(crate) counter: AtomicU64,
}

/// An expanded template. It is reused to avoid allocations.
#[derive(Debug, Clone, Default)]
pub(crate) struct GeneratedCommand {
    /// The index of the template in the mix.
    pub(crate) template_index: usize,
    bytes: Vec<u8>,
    /// The end offset of each argument in `bytes`, and whether the argument is a key.
    args: Vec<(usize, bool)>,
}

impl Template {
    /// Parses `[WEIGHT*]COMMAND`.
    pub(crate) fn parse(line: &str) -> Result<Self, String> {
        let (weight, text) = match line.split_once('*') {
            Some((weight, text)) if weight.trim().parse::<f64>().is_ok() => {
                (weight.trim().parse().unwrap_or_default(), text.trim())
            }
            _ => (1.0, line.trim()),
        };
        if !(weight > 0.0 && f64::is_finite(weight)) {
            return Err(format!("{line:?}: the weight must be greater than 0"));
        }
        let raw_args = split_args(text)?;
        let args: Vec<Vec<Part>> =
            raw_args.iter().map(|arg| parse_parts(arg)).collect::<Result<_, _>>()?;
        let name = raw_args.first().ok_or_else(|| format!("{line:?} has no command"))?;
        let known = tsubame_client::lookup(name.as_bytes(), raw_args.get(1).map(String::as_bytes));
        Ok(Self { text: text.to_owned(), weight, args, is_known: known.is_some() })
    }

    fn expand(&self, generators: &Generators, rng: &mut SmallRng, out: &mut GeneratedCommand) {
        use std::io::Write;
        out.bytes.clear();
        out.args.clear();
        for parts in &self.args {
            let mut is_key = false;
            for part in parts {
                match part {
                    Part::Text(text) => out.bytes.extend_from_slice(text.as_bytes()),
                    Part::Key => {
                        generators.keys.write_name(generators.keys.sample(rng), &mut out.bytes);
                        is_key = true;
                    }
                    Part::Keys(count) => {
                        for n in 0..*count {
                            if n > 0 {
                                out.args.push((out.bytes.len(), true));
                            }
                            generators.keys.write_name(generators.keys.sample(rng), &mut out.bytes);
                        }
                        is_key = true;
                    }
                    Part::Value => out.bytes.extend_from_slice(generators.value(rng)),
                    Part::Counter => {
                        let n = generators.counter.fetch_add(1, Ordering::Relaxed);
                        let _ = write!(out.bytes, "{n}"); // Writing to a Vec cannot fail.
                    }
                    Part::Range(min, max) => {
                        let _ = write!(out.bytes, "{}", rng.random_range(*min..=*max));
                    }
                }
            }
            out.args.push((out.bytes.len(), is_key));
        }
    }
}

impl Generators {
    fn value(&self, rng: &mut SmallRng) -> &[u8] {
        let (min, max) = self.value_size;
        let len = if min == max { min } else { rng.random_range(min..=max) };
        let from = rng.random_range(0..=self.random_bytes.len() - len);
        &self.random_bytes[from..from + len]
    }
}

impl GeneratedCommand {
    fn args(&self) -> impl Iterator<Item = (&[u8], bool)> {
        let mut start = 0;
        self.args.iter().map(move |(end, is_key)| {
            let arg = &self.bytes[start..*end];
            start = *end;
            (arg, *is_key)
        })
    }

    /// Returns the slot of the first key, if there is one.
    pub(crate) fn slot(&self) -> Option<Slot> {
        self.args().find(|(_, is_key)| *is_key).map(|(key, _)| Slot::of(key))
    }
}

/// The weighted templates of a workload.
#[derive(Debug)]
pub(crate) struct CommandMix {
    pub(crate) templates: Vec<Template>,
    pub(crate) generators: Generators,
    total_weight: f64,
}

impl CommandMix {
    pub(crate) fn new(templates: Vec<Template>, generators: Generators) -> Self {
        let weights = templates.iter().map(|template| template.weight).sum();
        Self { templates, generators, total_weight: weights }
    }

    /// Chooses a template by weight and expands it into `out`.
    pub(crate) fn generate(&self, rng: &mut SmallRng, out: &mut GeneratedCommand) {
        let mut remaining = rng.random_range(0.0..self.total_weight);
        let mut template_index = 0;
        while template_index + 1 < self.templates.len()
            && remaining >= self.templates[template_index].weight
        {
            remaining -= self.templates[template_index].weight;
            template_index += 1;
        }
        self.templates[template_index].expand(&self.generators, rng, out);
        out.template_index = template_index;
    }

    /// Converts a generated command into a client command.
    pub(crate) fn command<'c>(
        &self,
        generated: &GeneratedCommand,
        client: &'c Client,
    ) -> Command<Value, RawKind, &'c Client> {
        let known = self.templates[generated.template_index].is_known;
        generated.args().fold(client.cmd(""), |command, (arg, is_key)| {
            if is_key && !known { command.key(arg) } else { command.arg(arg) }
        })
    }
}

/// Splits `text` at whitespace, except within quotes.
fn split_args(text: &str) -> Result<Vec<String>, String> {
    let (mut raw_args, mut arg, mut quote) = (Vec::new(), None::<String>, None);
    for c in text.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => arg.get_or_insert_default().push(c),
            None if c == '"' || c == '\'' => {
                quote = Some(c);
                arg.get_or_insert_default();
            }
            None if c.is_whitespace() => raw_args.extend(arg.take()),
            None => arg.get_or_insert_default().push(c),
        }
    }
    raw_args.extend(arg);
    if quote.is_some() { Err(format!("unterminated quote: {text}")) } else { Ok(raw_args) }
}

/// Splits an argument into literal text and placeholders.
fn parse_parts(arg: &str) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    let mut rest = arg;
    let mut text = String::new();
    while let Some(open) = rest.find('{') {
        text.push_str(&rest[..open]);
        rest = &rest[open..];
        let placeholder =
            rest.find('}').and_then(|close| Some((parse_placeholder(&rest[1..close])?, close)));
        match placeholder {
            Some((part, close)) => {
                if !text.is_empty() {
                    parts.push(Part::Text(std::mem::take(&mut text)));
                }
                parts.push(part);
                rest = &rest[close + 1..];
            }
            None => {
                text.push('{');
                rest = &rest[1..];
            }
        }
    }
    text.push_str(rest);
    if !text.is_empty() || parts.is_empty() {
        parts.push(Part::Text(text));
    }
    let has_key_list = parts.iter().any(|part| matches!(part, Part::Keys(_)));
    if has_key_list && parts.len() > 1 {
        return Err(format!("{arg:?}: a list of keys must be a separate argument"));
    }
    Ok(parts)
}

/// Parses the text between braces. Returns `None` if it is not a placeholder, such as a hash tag.
fn parse_placeholder(inner: &str) -> Option<Part> {
    match inner {
        "key" => Some(Part::Key),
        "value" => Some(Part::Value),
        "n" => Some(Part::Counter),
        _ => {
            if let Some(count) = inner.strip_prefix("key*") {
                return count.parse().ok().filter(|count| *count > 0).map(Part::Keys);
            }
            let (min, max) = inner.split_once("..")?;
            let (min, max) = (min.parse().ok()?, max.parse().ok()?);
            (min <= max).then_some(Part::Range(min, max))
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::options::Distribution;

    fn generators() -> Generators {
        Generators {
            keys: KeyGenerator::new("k", 10, Distribution::Sequential, 0.0),
            value_size: (3, 5),
            random_bytes: b"abcdefghij".to_vec(),
            counter: AtomicU64::new(41),
        }
    }

    fn expand_line(line: &str) -> Vec<String> {
        let mix = CommandMix::new(vec![Template::parse(line).unwrap()], generators());
        let mut out = GeneratedCommand::default();
        mix.generate(&mut SmallRng::seed_from_u64(1), &mut out);
        out.args().map(|(arg, _)| String::from_utf8_lossy(arg).into_owned()).collect()
    }

    #[test]
    fn placeholders_are_expanded() {
        let line = "HSET {user}:{key} 'a field' {n} \"\"";
        assert_eq!(expand_line(line), ["HSET", "{user}:k000000000000", "a field", "41", ""]);
        let keys = ["MGET", "k000000000000", "k000000000001", "k000000000002"];
        assert_eq!(expand_line("MGET {key*3}"), keys);
        assert_eq!(expand_line("X {7..7}{x"), ["X", "7{x"]);
        let value = &expand_line("ECHO {value}")[1];
        assert!((3..=5).contains(&value.len()) && "abcdefghij".contains(value.as_str()), "{value}");
    }

    #[test]
    fn weight_prefix_is_parsed() {
        let read = |line| Template::parse(line).map(|it| (it.weight, it.text));
        assert_eq!(read("9*GET {key}"), Ok((9.0, "GET {key}".to_owned())));
        assert_eq!(read("0.5 * PING"), Ok((0.5, "PING".to_owned())));
        assert_eq!(read("KEYS *"), Ok((1.0, "KEYS *".to_owned())));
        for bad in ["0*PING", "-1*PING", "", "1*", "GET 'x", "GET a{key*2}", "inf*PING"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn templates_are_chosen_by_weight() {
        let templates = ["7*GET {key}", "2*SET {key} {value}", "PING"];
        let templates = templates.map(|line| Template::parse(line).unwrap()).into();
        let mix = CommandMix::new(templates, generators());
        let (mut counts, mut out) = ([0u32; 3], GeneratedCommand::default());
        let mut rng = SmallRng::seed_from_u64(5);
        for _ in 0..100_000 {
            mix.generate(&mut rng, &mut out);
            counts[out.template_index] += 1;
        }
        for (counts, expected) in counts.iter().zip([70_000u32, 20_000, 10_000]) {
            assert!(counts.abs_diff(expected) < 1_000, "got {counts}, expected {expected}");
        }
    }

    #[test]
    fn slot_comes_from_the_first_key() {
        let mix =
            CommandMix::new(vec![Template::parse("SET {t}{key} {value}").unwrap()], generators());
        let mut out = GeneratedCommand::default();
        mix.generate(&mut SmallRng::seed_from_u64(1), &mut out);
        assert_eq!(out.slot(), Some(Slot::of(b"t")));
    }
}
