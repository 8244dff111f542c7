//! Runs scripts against a test host: cases recorded from Valkey, and behaviour that cannot be
//! recorded.

use std::collections::HashMap;
use std::fmt::Write;

use tsubame_base::protocol::Args;

use super::context::LuaContext;
use super::lua::LuaState;
use super::*;

/// A host with a few commands, enough for the recorded cases.
#[derive(Default)]
struct TestHost {
    strings: HashMap<Vec<u8>, Vec<u8>>,
    log: Vec<(LogLevel, Vec<u8>)>,
    calls: u32,
    /// The number of the call that returns `Abandoned`.
    abandons_at: Option<u32>,
    /// Number of ticks until the script is stopped.
    ticks_left: Option<u32>,
    yield_count: u32,
}

impl TestHost {
    fn run(&mut self, argv: &[&[u8]], resp: ScriptResp, reply: &mut Vec<u8>) {
        let bulk =
            |value: &[u8]| [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat();
        let name = argv[0].to_ascii_lowercase();
        let arity = match name.as_slice() {
            b"ping" => 1..=2,
            b"echo" | b"get" | b"incr" | b"raw" | b"smembers" => 2..=2,
            b"set" => 3..=9,
            b"lpush" => 3..=9,
            _ => return reply.extend_from_slice(b"-ERR Unknown command called from script\r\n"),
        };
        if !arity.contains(&argv.len()) {
            return reply
                .extend_from_slice(b"-ERR Wrong number of args calling command from script\r\n");
        }
        let text = match name.as_slice() {
            b"ping" => b"+PONG\r\n".to_vec(),
            b"echo" => bulk(argv[1]),
            b"raw" => argv[1].to_vec(),
            b"get" => match self.strings.get(argv[1]) {
                Some(value) => bulk(value),
                None if resp == ScriptResp::Resp2 => b"$-1\r\n".to_vec(),
                None => b"_\r\n".to_vec(),
            },
            b"smembers" => [&b"*3000\r\n"[..], &b":1\r\n".repeat(3000)].concat(),
            b"set" if argv.len() > 3 => b"-ERR syntax error\r\n".to_vec(),
            b"set" => {
                self.strings.insert(argv[1].to_vec(), argv[2].to_vec());
                b"+OK\r\n".to_vec()
            }
            _ if self.strings.contains_key(argv[1]) => {
                b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n".to_vec()
            }
            _ => format!(":{}\r\n", argv.len() - 2).into_bytes(),
        };
        reply.extend_from_slice(&text);
    }
}

impl ScriptHost for TestHost {
    fn call(&mut self, args: &Args<'_>, resp: ScriptResp, reply: &mut Vec<u8>) -> CallOutcome {
        self.calls += 1;
        if self.abandons_at == Some(self.calls) {
            return CallOutcome::Abandoned;
        }
        self.run(&Vec::from_iter(args.iter()), resp, reply);
        CallOutcome::Replied
    }

    fn check_acl(&mut self, args: &Args<'_>) -> Result<bool, InvalidCommand> {
        match args.at(0) {
            b"get" => Ok(true),
            b"set" => Ok(false),
            _ => Err(InvalidCommand::Unknown),
        }
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        self.log.push((level, message.to_vec()));
    }

    fn maybe_yield(&mut self) {
        self.yield_count += 1;
    }

    fn tick(&mut self) -> Interrupt {
        if self.abandons_at.is_some_and(|at| self.calls >= at) {
            return Interrupt::Stop("abandoned");
        }
        match &mut self.ticks_left {
            None => Interrupt::Continue,
            Some(0) => Interrupt::Stop("Script killed by user with SCRIPT KILL."),
            Some(left) => {
                *left -= 1;
                Interrupt::Continue
            }
        }
    }
}

/// Returns the environment of Valkey 9.1, on which the expected replies were recorded.
pub(crate) fn valkey_environment() -> Environment {
    Environment {
        identity: tsubame_base::Identity::Valkey,
        redis_version: "7.2.4".to_owned(),
        valkey_version: "9.1.2",
        has_insecure_api: false,
    }
}

struct TestServer {
    cache: ScriptCache,
    interpreter: Interpreter,
    host: TestHost,
}

impl TestServer {
    fn new() -> TestServer {
        let cache = ScriptCache::default();
        cache.set_environment(valkey_environment());
        TestServer { interpreter: Interpreter::new(&cache), cache, host: TestHost::default() }
    }

    fn eval(&mut self, source: &[u8], resp: ScriptResp) -> Vec<u8> {
        let mut out = Vec::new();
        let script = match self.interpreter.load(&self.cache, source, ScriptOrigin::Eval) {
            Ok(script) => script,
            Err(error) => return format!("-{error}\r\n").into_bytes(),
        };
        let call = ScriptCall { keys: &[b"k"], args: &[b"a1", b"a2"], resp };
        self.interpreter.run(&script, &call, &mut self.host, &mut out);
        out
    }

    fn eval_resp2(&mut self, source: &str) -> String {
        printable(&self.eval(source.as_bytes(), ScriptResp::Resp2))
    }

    fn eval_resp3(&mut self, source: &str) -> String {
        printable(&self.eval(source.as_bytes(), ScriptResp::Resp3))
    }
}

/// Escapes bytes in the format of the recorded cases.
fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    for &byte in bytes {
        match byte {
            b'\\' => text.push_str("\\\\"),
            b'\n' => text.push_str("\\n"),
            b'\r' => text.push_str("\\r"),
            32..127 => text.push(byte.into()),
            _ => write!(text, "\\x{byte:02x}").unwrap(),
        }
    }
    text
}

/// Every case in `testdata/cases.txt` produces the same reply as on Valkey.
#[test]
fn recorded_cases_give_the_recorded_replies() {
    let (mut script, mut source) = (Vec::new(), String::new());
    let mut failures = String::new();
    let mut case_count = 0;
    let lines: Vec<_> = include_str!("testdata/cases.txt").lines().collect();
    for (number, line) in lines.iter().enumerate() {
        if line.starts_with('#') {
            continue;
        }
        if let Some(line) = line.strip_prefix("  ") {
            script.push(line);
            continue;
        }
        if !script.is_empty() {
            source = std::mem::take(&mut script).join("\n");
            // The replies were recorded on x86-64, where this NaN has the opposite sign.
            if cfg!(target_arch = "aarch64") {
                source = source.replace("0/0", "(-(0/0))");
            }
        }
        case_count += 1;
        let (resp, expected) = match line.split_at(2) {
            ("= ", expected) => (ScriptResp::Resp2, expected),
            (_, expected) => (ScriptResp::Resp3, expected),
        };
        let mut resps = vec![resp];
        let next_is_resp3 = lines.get(number + 1).is_some_and(|next| next.starts_with("3 "));
        if resp == ScriptResp::Resp2 && !next_is_resp3 {
            resps.push(ScriptResp::Resp3);
        }
        for resp in resps {
            let got = printable(&TestServer::new().eval(source.as_bytes(), resp));
            if got != expected {
                writeln!(failures, "{source}\n  expected {expected}\n  got      {got}\n").unwrap();
            }
        }
    }
    assert!(case_count > 400, "{case_count} cases");
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn replies_in_resp3_become_tables() {
    let mut server = TestServer::new();
    for (reply, lua, expected) in [
        (
            r"%1\r\n+k\r\n:2\r\n",
            "for k, v in pairs(r.map) do return k.ok .. v end",
            "$2\\r\\nk2\\r\\n",
        ),
        (r"%1\r\n$1\r\nk\r\n:2\r\n", "return r.map.k", ":2\\r\\n"),
        (
            r"~2\r\n:1\r\n:5\r\n",
            "return {tostring(r.set[5]), tostring(r.set[2])}",
            "*2\\r\\n$4\\r\\ntrue\\r\\n$3\\r\\nnil\\r\\n",
        ),
        (r",-1.5\r\n", "return tostring(r.double)", "$4\\r\\n-1.5\\r\\n"),
        (r",inf\r\n", "return tostring(r.double)", "$3\\r\\ninf\\r\\n"),
        (
            r"(12345678901234567890\r\n",
            "return r.big_number",
            "$20\\r\\n12345678901234567890\\r\\n",
        ),
        (
            r"=7\r\ntxt:abc\r\n",
            "return {r.verbatim_string.format, r.verbatim_string.string}",
            "*2\\r\\n$3\\r\\ntxt\\r\\n$3\\r\\nabc\\r\\n",
        ),
        (r"_\r\n", "return tostring(r)", "$3\\r\\nnil\\r\\n"),
        (r"#t\r\n", "return tostring(r)", "$4\\r\\ntrue\\r\\n"),
        (r"#f\r\n", "return tostring(r)", "$5\\r\\nfalse\\r\\n"),
        (r"|1\r\n+a\r\n:1\r\n:7\r\n", "return r", ":7\\r\\n"),
        (r"*-1\r\n", "return tostring(r)", "$5\\r\\nfalse\\r\\n"),
        (r"*2\r\n:1\r\n*1\r\n$-1\r\n", "return tostring(r[2][1])", "$5\\r\\nfalse\\r\\n"),
    ] {
        let script = format!("redis.setresp(3) local r = redis.call('raw', '{reply}') {lua}");
        assert_eq!(server.eval_resp2(&script), expected, "{script}");
    }
}

#[test]
fn resp3_values_are_converted_to_the_client_protocol() {
    let mut server = TestServer::new();
    let script = |reply| format!("redis.setresp(3) return redis.call('raw', '{reply}')");
    for (reply, resp2, resp3) in [
        (r"%1\r\n+k\r\n:2\r\n", r"*2\r\n+k\r\n:2\r\n", r"%1\r\n+k\r\n:2\r\n"),
        (r"~1\r\n:1\r\n", r"*1\r\n:1\r\n", r"~1\r\n:1\r\n"),
        (r",1.5\r\n", r"$3\r\n1.5\r\n", r",1.5\r\n"),
        (r"=7\r\ntxt:abc\r\n", r"$3\r\nabc\r\n", r"=7\r\ntxt:abc\r\n"),
        (r"#f\r\n", r":0\r\n", r"#f\r\n"),
        (r"_\r\n", r"$-1\r\n", r"_\r\n"),
    ] {
        assert_eq!(server.eval_resp2(&script(reply)), resp2);
        assert_eq!(server.eval_resp3(&script(reply)), resp3);
    }
}

#[test]
fn setresp_is_reset_for_the_next_script() {
    let mut server = TestServer::new();
    assert_eq!(server.eval_resp3("redis.setresp(3) return true"), r"#t\r\n");
    assert_eq!(server.eval_resp3("return true"), r":1\r\n");
}

#[test]
fn script_cannot_catch_a_kill() {
    let mut server = TestServer::new();
    server.host.ticks_left = Some(5);
    let script = "while true do pcall(function() while true do end end) end";
    assert_eq!(
        server.eval_resp2(script),
        r"-ERR Script killed by user with SCRIPT KILL. script: on @user_script:1.\r\n"
    );
    server.host.ticks_left = None;
    assert_eq!(server.eval_resp2("for i = 1, 100000 do end return 1"), r":1\r\n");
}

#[test]
fn kill_stops_a_coroutine() {
    let mut server = TestServer::new();
    server.host.ticks_left = Some(5);
    let script =
        "local co = coroutine.wrap(function() while true do end end) while true do pcall(co) end";
    assert!(server.eval_resp2(script).starts_with("-ERR Script killed by user"));
}

/// Returns the number of host ticks during a script.
fn count_ticks(script: &str) -> u32 {
    let mut server = TestServer::new();
    server.host.ticks_left = Some(u32::MAX);
    assert_eq!(server.eval_resp2(script), r":1\r\n", "{script}");
    u32::MAX - server.host.ticks_left.expect("ticks are counted")
}

#[test]
fn slow_native_functions_call_the_tick_hook() {
    const MANY: &str = "local t = {} for i = 1, 100000 do t[i] = 100000 - i end
        local json, packed = string.rep('[', 1) .. string.rep('1,', 100000) .. '1]'
        packed = string.char(0xdd, 0, 1, 0x86, 0xa0) .. string.rep('\\1', 100000)";
    let before = count_ticks(&format!("{MANY} return 1"));
    for call in [
        "table.concat(t, ',')",
        "table.sort(t)",
        "table.sort(t, rawequal)",
        "table.sort(t, function(a, b) return a < b end)",
        "cjson.encode(t)",
        "cjson.decode(json)",
        "cmsgpack.pack(t)",
        "cmsgpack.unpack(packed)",
    ] {
        let ticks = count_ticks(&format!("{MANY} {call} return 1")) - before;
        assert!(ticks >= 100, "{call}: {ticks}");
    }
}

#[test]
fn log_and_acl_checks_reach_the_host() {
    let mut server = TestServer::new();
    server.eval_resp2("redis.log(redis.LOG_NOTICE, 'a', 1, {}, 2.5)");
    assert_eq!(server.host.log, [(LogLevel::Notice, b"a 1 2.5".to_vec())]);
    assert_eq!(
        server.eval_resp2(
            "return {redis.acl_check_cmd('get', 'k'), redis.acl_check_cmd('set', 'k', 1)}"
        ),
        r"*2\r\n:1\r\n$-1\r\n"
    );
}

#[test]
fn script_cannot_modify_the_shared_environment() {
    let mut server = TestServer::new();
    for change in [
        "nosuch = 1",
        "rawset(_G, 'nosuch', 1)",
        "table.insert(_G, 1)",
        "getmetatable(_G).__index = function() return 1 end",
        "setmetatable(_G, {__index = function() return 1 end})",
        "string.nosuch = 1",
        "getmetatable('').__index = {}",
        "redis.nosuch = 1",
        "loadstring('nosuch = 1')()",
        "coroutine.wrap(function() nosuch = 1 end)()",
        "KEYS = nil",
    ] {
        assert!(server.eval_resp2(change).contains("readonly"), "{change}");
        assert!(server.eval_resp2("return nosuch").contains("nonexistent"), "{change}");
        assert_eq!(
            server.eval_resp2("return {('x'):upper(), tostring(redis.nosuch)}"),
            r"*2\r\n$1\r\nX\r\n$3\r\nnil\r\n"
        );
    }
}

#[test]
fn assignment_to_a_global_fails_in_any_inner_function() {
    let mut server = TestServer::new();
    for script in [
        "redis = 1",
        "local a, b = true, 1.5 local function f() return function() tostring = nil end end f()()",
        "loadstring('redis = 1')()",
        "_G.redis = 1",
    ] {
        assert!(server.eval_resp2(script).contains("readonly table"), "{script}");
        assert_eq!(server.eval_resp2("return tostring(type(redis))"), r"$5\r\ntable\r\n");
    }
}

#[test]
fn only_a_script_without_assignments_bypasses_the_read_only_globals() {
    let mut state = LuaState::new(LuaContext::new(valkey_environment(), Default::default()));
    let mut slot = 0;
    state.configure(|frame| {
        frame.push_table(0, 0);
        slot = frame.pop_to_registry();
    });
    let reader =
        "local a, b = true, nil return function(c) return a == true, b, c, 1.5, 'x', d end";
    for (source, only_reads) in [(reader, true), ("return function() d = 1 end", false)] {
        let function = state.compile(source.as_bytes(), c"test").expect("a valid script");
        assert_eq!(state.set_readable_globals(function, slot), only_reads, "{source}");
    }
}

#[test]
fn changes_to_keys_and_argv_do_not_reach_the_next_script() {
    let mut server = TestServer::new();
    let list = "local all = {tostring(getmetatable(ARGV))} \
                for k, v in pairs(ARGV) do all[#all + 1] = k .. v end \
                table.sort(all) return table.concat(all, ' ') .. #KEYS";
    for change in [
        "ARGV[1] = 'x'",
        "ARGV[3] = 'x' KEYS[2] = 'x'",
        "ARGV.name = 'x'",
        "table.remove(ARGV, 1) table.remove(KEYS)",
        "setmetatable(ARGV, {__index = function() return 1 end})",
        "ARGV[1], ARGV[2] = nil, nil for i = 1, 9 do ARGV['k' .. i] = i end",
    ] {
        assert_eq!(server.eval_resp2(change), "$-1\\r\\n", "{change}");
        assert_eq!(server.eval_resp2(list), "$12\\r\\n1a1 2a2 nil1\\r\\n", "{change}");
    }
}

/// The backing tables of the protected tables are unreachable from inside the sandbox.
#[test]
fn no_writable_table_is_reachable_from_the_globals() {
    let mut server = TestServer::new();
    let script = "
        local seen, found = {}, {}
        local function walk(value, path)
            if type(value) ~= 'table' or seen[value] then return end
            seen[value] = true
            local ok = pcall(rawset, value, 'probe', 1)
            if ok and value ~= KEYS and value ~= ARGV then found[#found + 1] = path end
            for k, v in pairs(value) do walk(v, path .. '.' .. tostring(k)) end
            walk(getmetatable(value), path .. '(meta)')
        end
        walk(_G, '_G')
        walk(getmetatable(''), 'string(meta)')
        return found";
    assert_eq!(server.eval_resp2(script), r"*0\r\n");
}

#[test]
fn deeply_nested_values_fail_without_a_crash() {
    let mut server = TestServer::new();
    let reply = server.eval_resp2("local t = {} t[1] = t return t");
    assert!(reply.ends_with(r"*1\r\n-ERR reached lua stack limit\r\n"), "{}", reply.len());
    assert!(server.eval_resp2("local t = {} t.map = t return t").contains("stack limit"));
    assert!(server.eval_resp2("return cjson.decode(string.rep('[', 2000))").contains("nested"));
    let deep = "redis.call('raw', string.rep('*1\\r\\n', 100000) .. ':1\\r\\n')";
    assert!(server.eval_resp2(deep).contains("stack limit"));
    assert!(
        server
            .eval_resp2("return cmsgpack.unpack(string.rep('\\145', 100000))")
            .starts_with("-ERR")
    );
    assert_eq!(server.eval_resp2("return 1"), r":1\r\n");
}

#[test]
fn memory_is_released() {
    let mut server = TestServer::new();
    server.eval_resp2("return 1");
    let before = server.interpreter.bytes();
    assert!(before > 1000);
    for n in 0..300 {
        server.eval_resp2("local t = {} for i = 1, 1000 do t[i] = tostring(i) end return #t");
        assert!(server.interpreter.bytes() < before + 4_000_000, "after {n}");
    }
    server.cache.flush();
    server.eval_resp2("collectgarbage() return 1");
    assert!(server.interpreter.bytes() < 2 * before);
}

#[test]
fn abandoned_script_runs_no_more_commands() {
    let mut server = TestServer::new();
    server.host.abandons_at = Some(2);
    let script = "redis.call('set', 'a', 1)
        local ok = pcall(function() redis.pcall('set', 'a', 2) end)
        redis.call('set', 'a', 3)
        coroutine.wrap(function() redis.call('set', 'a', 4) end)()
        return ok";
    assert!(server.eval_resp2(script).starts_with("-ERR abandoned"));
    assert_eq!(server.host.calls, 2);
    assert_eq!(server.host.strings[&b"a"[..]], b"1");
}

#[test]
fn large_reply_conversion_yields_in_both_directions() {
    for (source, yields) in
        [("return #redis.call('smembers', 'k')", 11), ("return redis.call('smembers', 'k')", 22)]
    {
        let mut server = TestServer::new();
        server.eval(source.as_bytes(), ScriptResp::Resp2);
        assert_eq!(server.host.yield_count, yields);
    }
}
