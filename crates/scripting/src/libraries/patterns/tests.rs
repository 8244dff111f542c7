//! Compares the pattern functions with Lua's originals, and checks that they can be interrupted.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::context::LuaContext;
use crate::lua::{FunctionRef, LuaState};
use crate::*;

/// A host that counts ticks and stops the script at a given count.
struct TickCounter {
    ticks: u32,
    stops_at: u32,
}

impl ScriptHost for TickCounter {
    fn call(
        &mut self,
        _: &tsubame_base::protocol::Args<'_>,
        _: ScriptResp,
        _: &mut Vec<u8>,
    ) -> CallOutcome {
        unreachable!("there is no redis.call")
    }

    fn check_acl(&mut self, _: &tsubame_base::protocol::Args<'_>) -> Result<bool, InvalidCommand> {
        Err(InvalidCommand::Unknown)
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}

    fn tick(&mut self) -> Interrupt {
        self.ticks += 1;
        if self.ticks < self.stops_at { Interrupt::Continue } else { Interrupt::Stop("stopped") }
    }
}

/// An unsandboxed interpreter, with the original functions in `string` and ours in `ours`.
struct BareLua {
    state: LuaState,
    host: TickCounter,
}

impl BareLua {
    fn new() -> BareLua {
        let mut state = LuaState::new(LuaContext::new(Environment::default(), Default::default()));
        state.configure(|frame| {
            frame.push_globals();
            frame.push_table(0, 5);
            register(frame);
            frame.raw_set_field(-2, b"ours");
        });
        BareLua { state, host: TickCounter { ticks: 0, stops_at: u32::MAX } }
    }

    fn compile(&mut self, source: &str) -> FunctionRef {
        self.state.compile(source.as_bytes(), c"@test").expect("script compiles")
    }

    /// Calls the function and returns its result or error as text.
    fn call(
        &mut self,
        function: FunctionRef,
        push: impl FnOnce(&mut Frame<'_>) -> usize,
    ) -> String {
        self.state.call(function, &mut self.host, push, |frame, _| match frame.kind(-1) {
            LuaType::Nil => String::new(),
            LuaType::Number => frame.number(-1).unwrap_or_default().to_string(),
            _ => String::from_utf8_lossy(frame.bytes(-1).expect("result is a string")).into_owned(),
        })
    }

    fn eval(&mut self, source: &str) -> String {
        let function = self.compile(source);
        self.call(function, |_| 0)
    }
}

/// Makes the same call with both implementations and returns the difference, if any.
const COMPARE: &str = r#"
    local function pack(...) return {n = select('#', ...), ...} end
    local calls = {
        find = function(lib, ...) return pack(lib.find(...)) end,
        match = function(lib, ...) return pack(lib.match(...)) end,
        gsub = function(lib, ...) return pack(lib.gsub(...)) end,
        gmatch = function(lib, ...)
            local all, iterate = {}, lib.gmatch(...)
            repeat
                all[#all + 1] = pack(iterate())
            until all[#all].n == 0
            return all
        end,
    }
    local lib
    local replacements = {
        ['function'] = function(...) return table.concat({...}, '|') end,
        none = function() end,
        no = function() return false end,
        yes = function() return true end,
        number = function(...) return select('#', ...) / 2 end,
        long = function(text) return string.rep(text .. 'x', 300) end,
        fails = function(text) if text == 'b' then error('failed') end return 'c' end,
        nested = function(text) return (lib.gsub(text, '.', function(one) return one .. text end)) end,
        table = {a = 'x', b = 2.5, ab = false, [''] = '-', ba = {}, [1] = 'one', [2] = 'two'},
        metatable = setmetatable({a = 'x'}, {__index = function(_, key)
            if key == 'bb' then error('no bb') end
            return key .. '!'
        end}),
    }
    local function show(value)
        if type(value) ~= 'table' then return type(value) .. ' ' .. string.format('%q', tostring(value)) end
        local parts = {}
        for n = 1, value.n or #value do parts[n] = show(value[n]) end
        return '{' .. table.concat(parts, ', ') .. '}'
    end
    local name, arguments = ..., pack(select(2, ...))
    if name == 'gsub' then arguments[3] = replacements[arguments[3]] or arguments[3] end
    local function run(library)
        lib = library
        local ok, result = pcall(calls[name], lib, unpack(arguments, 1, arguments.n))
        return tostring(ok) .. ' ' .. show(result)
    end
    local theirs, ours = run(string), run(ours)
    if theirs ~= ours then return "Lua's: " .. theirs .. ', ours: ' .. ours end
"#;

#[derive(Debug, Clone)]
enum Argument {
    Absent,
    Number(f64),
    Text(String),
}

fn push(frame: &Frame<'_>, argument: &Argument) {
    match argument {
        Argument::Absent => frame.push_nil(),
        Argument::Number(number) => frame.push_number(*number),
        Argument::Text(text) => frame.push_bytes(text.as_bytes()),
    }
}

/// Runs [`COMPARE`]. The first argument is the name of the function.
fn check(arguments: &[Argument]) -> String {
    let mut lua = BareLua::new();
    let compare = lua.compile(COMPARE);
    lua.call(compare, |frame| {
        arguments.iter().for_each(|argument| push(frame, argument));
        arguments.len()
    })
}

fn subjects() -> impl Strategy<Value = String> {
    let letters = vec(select(vec!["a", "b"]), 0..14);
    let others =
        vec(select(vec!["a", "b", "A", "1", " ", "(", ")", "]", "-", "^", "%", "_", "\0"]), 0..14);
    prop_oneof![letters, others].prop_map(|parts| parts.concat())
}

/// Generates mostly well-formed patterns over `a` and `b`, and arbitrary sequences of special
/// characters.
fn patterns() -> impl Strategy<Value = String> {
    let one =
        select(vec!["a", "b", ".", "%a", "[ab]", "[^a]", "%l", "%A", "[%w_]", "%f[b]", "%bab"]);
    let suffix = select(vec!["", "", "*", "+", "-", "?"]);
    let item = (one, suffix).prop_map(|(one, suffix)| [one, suffix].concat());
    let group = vec(item.clone(), 0..3).prop_map(|items| format!("({})", items.concat()));
    let back = select(vec!["%1", "%2", "()"]).prop_map(str::to_owned);
    let parts = vec(prop_oneof![4 => item, 3 => group, 1 => back], 0..5);
    let anchors = (select(vec!["", "", "^"]), select(vec!["", "", "$"]));
    let formed = (parts, anchors)
        .prop_map(|(parts, (start, end))| format!("{start}{}{end}", parts.concat()));
    let pieces = vec![
        "a", "b", ".", "%", "[", "]", "(", ")", "^", "$", "*", "+", "-", "?", "%b", "%f", "%0",
        "%1", "%3", "%d", "%S", "%p", "%c", "%x", "%z", "%U", "[^", "a-", "-b", "[]", "%]", "()",
        "\0", "1", " ",
    ];
    prop_oneof![formed, vec(select(pieces), 0..9).prop_map(|pieces| pieces.concat())]
}

fn positions() -> impl Strategy<Value = Argument> {
    let odd = select(vec![0.5, 1e300, -1e300, f64::NAN, 4_294_967_297.0]);
    prop_oneof![
        3 => Just(Argument::Absent),
        6 => (-16..16).prop_map(|position: i32| Argument::Number(position.into())),
        1 => odd.prop_map(Argument::Number),
        1 => Just(Argument::Text("2".to_owned())),
        1 => Just(Argument::Text("x".to_owned())),
    ]
}

fn replacements() -> impl Strategy<Value = Argument> {
    let named = vec![
        "function",
        "none",
        "no",
        "yes",
        "number",
        "long",
        "fails",
        "nested",
        "table",
        "metatable",
    ];
    let pieces = vec(select(vec!["a", "x", "%", "%0", "%1", "%2", "%%", "%a", "0", "\0"]), 0..6);
    prop_oneof![
        10 => select(named).prop_map(|name| Argument::Text(name.to_owned())),
        10 => pieces.prop_map(|pieces| Argument::Text(pieces.concat())),
        1 => Just(Argument::Number(1.5)),
        1 => Just(Argument::Absent),
    ]
}

fn text(text: &str) -> Argument {
    Argument::Text(text.to_owned())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn find_and_match_agree_with_lua(
        subject in subjects(), pattern in patterns(), from in positions(), plain in any::<bool>(),
    ) {
        let (subject, pattern) = (text(&subject), text(&pattern));
        let plain = if plain { text("plain") } else { Argument::Absent };
        let all = [text("find"), subject.clone(), pattern.clone(), from.clone(), plain];
        prop_assert_eq!(check(&all), "");
        prop_assert_eq!(check(&[text("match"), subject, pattern, from]), "");
    }

    #[test]
    fn gmatch_agrees_with_lua(subject in subjects(), pattern in patterns()) {
        prop_assert_eq!(check(&[text("gmatch"), text(&subject), text(&pattern)]), "");
    }

    #[test]
    fn gsub_agrees_with_lua(
        subject in subjects(), pattern in patterns(), by in replacements(), count in positions(),
    ) {
        prop_assert_eq!(check(&[text("gsub"), text(&subject), text(&pattern), by, count]), "");
    }
}

/// Cases that the random patterns rarely cover.
#[test]
fn rare_cases_agree_with_lua() {
    let captures = |count| "()".repeat(count);
    let all: String = (1..=127_u8).map(char::from).collect();
    let all = format!("\0{all}");
    for (subject, pattern) in [
        (&*"a".repeat(40), &*captures(32)),
        ("a", &captures(33)),
        ("a", "%b"),
        ("a", "%ba"),
        ("(a(b)c)d", "%b()"),
        ("aaa", "%baa"),
        ("THE (quick) fox", "%f[%a]%a+"),
        ("a]b", "[]]"),
        ("a^b", "[b^]"),
        ("a-%]", "[a-%]]"),
        ("+,-./%z", "[--/%%]+"),
        ("abc", "[%a-z]+"),
        ("abc", "[c-a]"),
        ("a\0b", "a\0%"),
        ("a\0b", "%z"),
        ("x", "(()"),
        ("x", "x)"),
        ("xx", "()%1"),
        ("xyxy", "(x(y))%1%2"),
        ("xyxy", "(x%1)"),
        ("key=value", "^(%w+)=(%w*)$"),
    ] {
        for name in ["find", "match", "gmatch"] {
            assert_eq!(check(&[text(name), text(subject), text(pattern)]), "", "{name} {pattern}");
        }
        let arguments = [text("gsub"), text(subject), text(pattern), text("function")];
        assert_eq!(check(&arguments), "", "gsub {pattern}");
    }
    for letter in ('a'..='z').chain('A'..='Z') {
        let pattern =
            if matches!(letter, 'b' | 'f') { format!("[%{letter}]") } else { format!("%{letter}") };
        assert_eq!(check(&[text("gsub"), text(&all), text(&pattern), text("")]), "", "{pattern}");
    }
    for arguments in
        [&[][..], &[text("a")], &[text("a"), text("a")], &[Argument::Absent, text("a")]]
    {
        for name in ["find", "match", "gmatch", "gsub"] {
            assert_eq!(check(&[&[text(name)], arguments].concat()), "", "{name} {arguments:?}");
        }
    }
}

/// Results that outgrow the inline buffer are correct, also with calls into Lua in between.
#[test]
fn long_gsub_results_are_complete() {
    let mut lua = BareLua::new();
    let script = "
        local text = string.rep('one two  three ', 2000)
        for _, by in ipairs({'<%0>', function(word) return word .. word end, {one = string.rep('1', 700)}}) do
            for _, pattern in ipairs({'%w+', ' ', 'e', '', '^.*$'}) do
                local result, count = ours.gsub(text, pattern, by)
                local expected, expected_count = string.gsub(text, pattern, by)
                if result ~= expected or count ~= expected_count then return pattern end
            end
        end";
    assert_eq!(lua.eval(script), "");
}

#[test]
fn exponential_match_can_be_stopped() {
    for call in [
        "find(text, endless)",
        "match(text, endless)",
        "gsub(text, endless, '')",
        "gmatch(text, endless)()",
        "find(text, string.rep('a*', 12) .. 'b')",
        "find(text, '(.-)(.-)(.-)%3%2%1%1(.-)(.-)%4b')",
    ] {
        let mut lua = BareLua::new();
        lua.host.stops_at = 20;
        let script = format!(
            "local text, endless = string.rep('a', 4000), string.rep('.-', 12) .. 'b'
            return ours.{call}"
        );
        assert_eq!(lua.eval(&script), "stopped", "{call}");
        assert_eq!(lua.host.ticks, 20, "{call}");
    }
}

#[test]
fn stopped_match_cannot_be_caught() {
    let mut lua = BareLua::new();
    lua.host.stops_at = 20;
    let script = "local text, endless = string.rep('a', 4000), string.rep('.-', 12) .. 'b'
        while true do pcall(ours.find, text, endless) end";
    assert_eq!(lua.eval(script), "stopped");
}

/// Lua's own matcher would overflow its stack here.
#[test]
fn long_pattern_does_not_overflow_the_stack() {
    let mut lua = BareLua::new();
    let script = |count| {
        format!(
            "local text, pattern = string.rep('a', {count}), string.rep('a?', {count})
            return select(2, pcall(ours.match, text, pattern)):sub(-20)"
        )
    };
    assert_eq!(lua.eval(&script(200_000)), "a".repeat(20));
    assert_eq!(lua.eval(&script(300_000)), "pattern too complex");
}

/// These calls do not backtrack, but still process a lot of data.
#[test]
fn long_linear_matches_call_the_tick_hook() {
    for call in [
        "find(text, '^a*$')",
        "find(text, '^[ab]+$')",
        "find(text, '^%bab')",
        "find(string.rep(text, 8), 'b', 1, true)",
        "find(text, 'aa.b')",
        "find(text, '^(' .. text .. ')%1')",
        "gsub(text, 'a', '')",
        "gsub('aaaaaaaaaa', 'a', text)",
        "gsub('aaaaaaaaaa', 'a', function() return text end)",
    ] {
        let mut lua = BareLua::new();
        lua.eval(&format!("local text = string.rep('a', 200000) return (ours.{call})"));
        assert!(lua.host.ticks >= 5, "{call}: {}", lua.host.ticks);
    }
}
