//! Checks the order in which waiting commands run, and that later work cannot starve them.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::cluster::nodes::form_cluster;
use crate::migration::slots::{OPTIONS, await_state, keys_in_slot, migrate};
use crate::support::commands::{assert_replies, call};
use crate::support::lock_holder::{
    Form, Holder, SPIN, allow_time_for, fill_set, park, park_with_id, parked_count, read,
    start_server, submit, wait_for_bgsave, with_servers,
};
use crate::support::{Client, Server, wait_until};

/// Returns a script that takes several time slices and then runs `code`.
fn long_script(code: &str) -> String {
    format!("{SPIN} {code}")
}

/// Queues 12 appends behind a lock, and checks that they run in order.
fn check_arrival_order(is_script: fn(usize) -> bool) {
    with_servers(&[], |server| {
        let mut holder = Holder::lock(server, "list");
        let script = long_script("return redis.call('rpush', KEYS[1], 'x')");
        let park_append = |position| match is_script(position) {
            true => park(server, &["EVAL", &script, "1", "list"]),
            false => park(server, &["RPUSH", "list", "x"]),
        };
        let mut waiters: Vec<Client> = (1..=12).map(park_append).collect();
        assert_eq!(holder.release(), "$-1");
        let length = |client: &mut Client| read(client)[1..].parse().expect("an integer");
        let mut lengths: Vec<usize> = waiters.iter_mut().map(length).collect();
        // Consecutive short commands are woken together.
        lengths
            .chunk_by_mut(|a, b| !is_script(*a) && !is_script(*b))
            .for_each(<[_]>::sort_unstable);
        assert_eq!(lengths, Vec::from_iter(1..=12));
    });
}

#[test]
fn long_scripts_on_one_key_run_in_arrival_order() {
    check_arrival_order(|_| true);
}

#[test]
fn commands_and_scripts_on_one_key_run_in_arrival_order() {
    check_arrival_order(|position| position % 3 == 0);
}

#[test]
fn only_short_work_overtakes_a_waiter() {
    with_servers(&[], |server| {
        let mut holder = Holder::lock(server, "a");
        let mut waiter = park(server, &["MGET", "a", "b"]);
        assert_replies(&mut server.client(), &[("SET b short", "+OK")]);
        let script = long_script("return redis.call('set', KEYS[1], 'long')");
        let mut later = park(server, &["EVAL", &script, "1", "b"]);
        assert_eq!(holder.release(), "$-1");
        assert_eq!(read(&mut waiter), r#"[$-1, "short"]"#);
        assert_eq!(read(&mut later), "+OK");
    });
}

/// Running such a script first would cost a rollback for each of thousands of new clients.
#[test]
fn first_script_of_a_client_queues_behind_a_long_waiter() {
    with_servers(&[], |server| {
        let mut holder = Holder::lock(server, "a");
        let mut waiter = park(
            server,
            &["EVAL", &long_script("return redis.call('incr', KEYS[2])"), "2", "a", "b"],
        );
        let mut later =
            park(server, &["EVAL", "return redis.call('incr', KEYS[1])", "2", "b", "c"]);
        // The wait does not spread to the other keys of the queued script.
        assert_eq!(server.client().call(&["EVAL", "return 1", "1", "c"]).to_string(), ":1");
        assert_eq!(holder.release(), "$-1");
        assert_eq!([read(&mut waiter), read(&mut later)], [":1", ":2"]);
    });
}

#[test]
fn waiting_flushall_holds_back_only_long_work() {
    with_servers(&[], |server| {
        let mut holder = Holder::lock(server, "a");
        let mut flusher = park(server, &["FLUSHALL"]);
        let script = long_script("return redis.call('set', KEYS[1], 1)");
        let mut later = park(server, &["EVAL", &script, "1", "long"]);
        let client = &mut server.client();
        assert_replies(client, &[("SET short 1", "+OK")]);
        let short_script = ["EVAL", "return redis.call('incr', KEYS[1])", "1", "short"];
        assert_eq!(client.call(&short_script).to_string(), ":2");
        assert_eq!(holder.release(), "$-1");
        assert_eq!([read(&mut flusher), read(&mut later)], ["+OK", "+OK"]);
        assert_replies(client, &[("MGET short long", r#"[$-1, "1"]"#)]);
    });
}

/// The keys are released one at a time, and another script is already waiting for each.
#[test]
fn command_with_several_keys_runs_before_later_scripts() {
    with_servers(&[], |server| {
        let keys = ["a", "b", "c"];
        let mut earlier = keys.map(|key| Holder::lock(server, key));
        let mut waiter = park(server, &["MGET", "a", "b", "c"]);
        let mut later = keys.map(|key| {
            let mut holder = Holder::connect(server);
            holder.send(Form::Eval, &[key], "redis.call('incr', KEYS[1])", "");
            holder
        });
        for (holder, next) in earlier.iter_mut().zip(&later) {
            assert_eq!(holder.release(), "$-1");
            allow_time_for(|| next.has_started());
        }
        later.iter_mut().for_each(Holder::signal);
        assert_eq!(read(&mut waiter), "[$-1, $-1, $-1]");
        later.iter_mut().for_each(|holder| assert_eq!(holder.release(), "$-1"));
    });
}

#[test]
fn releasing_a_key_wakes_only_its_next_waiter() {
    const WAITERS: usize = 200;
    const UNRELATED: usize = 20;
    with_servers(&[], |server| {
        let client = &mut server.client();
        let script = long_script("return redis.call('incr', KEYS[1])");
        let mut holder = Holder::lock(server, "hot");
        let before = parked_count(client);
        let mut waiters: Vec<Client> = (0..WAITERS).map(|_| server.client()).collect();
        for (index, waiter) in waiters.iter_mut().enumerate() {
            let is_script = index % 10 == 0;
            let args: &[&str] =
                if is_script { &["EVAL", &script, "1", "hot"] } else { &["INCR", "hot"] };
            waiter.send(args).expect("sent");
        }
        wait_until("all commands wait", || parked_count(client) >= before + WAITERS);
        for count in 1..=UNRELATED {
            assert_eq!(
                client.call(&["EVAL", &script, "1", "other"]).to_string(),
                format!(":{count}")
            );
        }
        assert_eq!(holder.release(), "$-1");
        waiters.iter_mut().for_each(|waiter| assert!(read(waiter).starts_with(':')));
        let parked = parked_count(client) - before;
        assert!(
            parked <= 3 * (WAITERS + UNRELATED),
            "{WAITERS} waiters were parked {parked} times"
        );
        assert_replies(client, &[("GET hot", &format!("\"{WAITERS}\""))]);
    });
}

/// Runs `action` while one client repeats each of `commands`. Fails if the action is still running
/// when the clients have completed `limit` commands; they stop at that point.
fn assert_finishes_within(
    limit: usize,
    server: &Server,
    commands: &[&[&str]],
    action: impl FnOnce(),
) {
    let (completed, is_done) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    let (first, warm_up) = (&AtomicUsize::new(usize::MAX), commands.len());
    let count = || completed.load(Ordering::Relaxed).saturating_sub(first.load(Ordering::Relaxed));
    std::thread::scope(|scope| {
        for args in commands {
            scope.spawn(move || {
                let mut client = server.client();
                while !is_done.load(Ordering::Relaxed) && count() < limit {
                    let reply = client.call(args).to_string();
                    assert!(reply.starts_with(':'), "{reply}");
                    completed.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        wait_until("the load runs", || completed.load(Ordering::Relaxed) >= warm_up);
        first.store(completed.load(Ordering::Relaxed), Ordering::Relaxed);
        let result = catch_unwind(AssertUnwindSafe(action));
        let count = count();
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| resume_unwind(panic));
        println!("{count} competing commands completed");
        assert!(count < limit, "the action finished only after the load had stopped");
    });
}

const EXPENSIVE_READ: &[&str] = &["SINTERCARD", "2", "{b}1", "{b}2"];

fn fill_sets(client: &mut Client) {
    ["{b}1", "{b}2"].into_iter().for_each(|key| fill_set(client, key, 25_000));
}

#[test]
fn expensive_reads_and_scripts_do_not_starve_mget() {
    with_servers(&[], |server| {
        let client = &mut server.client();
        fill_sets(client);
        let script = long_script(&format!("{SPIN} {SPIN} return 1"));
        let [a, b] = ["a", "b"].map(|key| ["EVAL", &script, "1", key]);
        assert_finishes_within(
            100,
            server,
            &[EXPENSIVE_READ, EXPENSIVE_READ, &a, &a, &b, &b],
            || {
                assert_replies(client, &[("MGET a b {b}1", "[$-1, $-1, $-1]")]);
            },
        );
    });
}

#[test]
#[ignore = "slow"]
fn expensive_reads_and_scripts_do_not_starve_bgsave() {
    with_servers(&[], |server| {
        let client = &mut server.client();
        fill_sets(client);
        let script = long_script(&format!("{SPIN} {SPIN} return redis.call('scard', KEYS[1])"));
        for command in [EXPENSIVE_READ, &["EVAL", &script, "2", "{b}1", "{b}2"]] {
            assert_finishes_within(100, server, &[command; 3], || {
                assert_replies(client, &[("BGSAVE", "+Background saving started")]);
                wait_for_bgsave(client);
            });
        }
    });
}

#[test]
#[ignore = "slow"]
fn expensive_reads_do_not_starve_a_slot_export() {
    let nodes = [(); 2].map(|()| start_server("2", OPTIONS));
    form_cluster(&nodes.each_ref());
    let ([source, target], client) = (&nodes, &mut nodes[0].client());
    fill_sets(client);
    assert_replies(client, &[("DEBUG SLOTMIGRATION PREVENT-PAUSE 1", "+OK")]);
    assert_finishes_within(150, source, &[EXPENSIVE_READ; 3], || {
        migrate(source, target);
        await_state(source, "waiting-to-pause");
    });
    assert_replies(client, &[("DEBUG SLOTMIGRATION PREVENT-PAUSE 0", "+OK")]);
    await_state(source, "success");
    assert_eq!(keys_in_slot(target), ":2");
}

/// Locks `a`, and queues a write of `a` and `b` and then a long read of both. `interfere` receives
/// the writer, whose command may no longer be able to run. The read must complete regardless.
fn check_queue_advances<T>(server: &Server, interfere: impl FnOnce(Client) -> T) -> T {
    let mut holder = Holder::lock(server, "a");
    let writer = park(server, &["MSET", "a", "1", "b", "1"]);
    let script = long_script("return redis.call('exists', 'a', 'b')");
    let mut reader = park(server, &["EVAL_RO", &script, "2", "a", "b"]);
    let result = interfere(writer);
    assert_eq!(holder.release(), "$-1");
    let reply = read(&mut reader);
    assert!([":0", ":2"].contains(&&*reply), "{reply}");
    result
}

#[test]
fn disconnected_waiter_does_not_block_the_queue() {
    with_servers(&[], |server| check_queue_advances(server, drop));
}

#[test]
fn paused_waiter_does_not_block_the_queue() {
    with_servers(&[], |server| {
        let (mut writer, mut admin) = check_queue_advances(server, |writer| {
            (writer, submit(server, &["CLIENT", "PAUSE", "600000", "WRITE"]))
        });
        assert_eq!(read(&mut admin), "+OK");
        assert_replies(&mut admin, &[("CLIENT UNPAUSE", "+OK")]);
        assert_eq!(read(&mut writer), "+OK");
    });
}

/// A change that waits for the running script may take effect before or after the write.
#[test]
fn refused_waiter_does_not_block_the_queue() {
    let changes = [
        (["CONFIG", "SET", "min-replicas-to-write", "1"], "-NOREPLICAS"),
        (["ACL", "SETUSER", "default", "-mset"], "-NOPERM"),
    ];
    for (change, error) in changes {
        with_servers(&[], |server| {
            let (mut writer, mut admin, is_in_effect) = check_queue_advances(server, |writer| {
                let admin = submit(server, &change);
                allow_time_for(|| admin.has_reply());
                let is_in_effect = admin.has_reply();
                (writer, admin, is_in_effect)
            });
            assert_eq!(read(&mut admin), "+OK");
            let reply = read(&mut writer);
            assert!(reply.starts_with(error) || !is_in_effect && reply == "+OK", "{reply}");
        });
    }
}

/// The script on `b` waits only for the killed client, so it runs while `a` is still locked.
#[test]
fn killed_waiter_leaves_its_queues_at_once() {
    with_servers(&[], |server| {
        for command in [&["MGET", "a", "b"][..], &["FLUSHALL"]] {
            let mut holder = Holder::lock(server, "a");
            let (_waiter, id) = park_with_id(server, command);
            let mut later = park(server, &["EVAL", &long_script("return 1"), "1", "b"]);
            assert_replies(&mut server.client(), &[(&format!("CLIENT KILL ID {id}"), ":1")]);
            assert_eq!(read(&mut later), ":1");
            assert_eq!(holder.release(), "$-1");
        }
    });
}

#[test]
fn short_scripts_run_while_long_scripts_exceed_the_limit_of_a_worker() {
    const SUSPENDED_MAX: usize = 8;
    const INCREMENT: &str = "local count = redis.call('incr', KEYS[1])";
    for workers in [1, 2] {
        let server = start_server(&workers.to_string(), &[]);
        let mut holders: Vec<Holder<'_>> =
            (0..workers * (SUSPENDED_MAX + 3)).map(|_| Holder::connect(&server)).collect();
        for (index, holder) in holders.iter_mut().enumerate() {
            holder.send(Form::Eval, &[&format!("k{index}")], INCREMENT, "return count");
        }
        let running = || holders.iter().filter(|holder| holder.has_started()).count();
        wait_until("a worker reaches its limit", || running() >= SUSPENDED_MAX);
        let short_script = format!("{INCREMENT} return count");
        for (count, mut client) in (1..).zip([(); 4].map(|()| server.client())) {
            let reply = client.call(&["EVAL", &short_script, "1", "short"]);
            assert_eq!(reply.to_string(), format!(":{count}"));
        }
        allow_time_for(|| running() > workers * SUSPENDED_MAX);
        assert!(running() <= workers * SUSPENDED_MAX, "{} scripts are suspended", running());
        holders.iter_mut().for_each(Holder::signal);
        holders.iter_mut().for_each(|holder| assert_eq!(holder.release(), ":1"));
    }
}

/// The script needs a few percent of the threshold. The time spent on other clients does not count.
#[test]
#[ignore = "slow"]
fn pipelined_load_does_not_make_a_script_busy() {
    const BATCH: usize = 20;
    with_servers(&["--busy-reply-threshold", "500"], |server| {
        let (batches, is_done) = (&AtomicUsize::new(0), &AtomicBool::new(false));
        let mut clients: Vec<Client> = (0..16).map(|_| server.client()).collect();
        for (index, client) in clients.iter_mut().enumerate() {
            fill_set(client, &format!("s{index}"), 100);
        }
        std::thread::scope(|scope| {
            for (index, client) in clients.iter_mut().enumerate() {
                let batch = format!("SINTERCARD 2 s{index} s{index}\r\n").repeat(BATCH);
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed)
                        && batches.fetch_add(1, Ordering::Relaxed) < 300
                    {
                        client.send_raw(batch.as_bytes()).expect("sent");
                        (0..BATCH).for_each(|_| assert_eq!(read(client), ":100"));
                    }
                });
            }
            let (runner, observer) = (&mut server.client(), &mut server.client());
            wait_until("the load runs", || batches.load(Ordering::Relaxed) >= 16);
            runner.send(&["EVAL", "for i = 1, 2000000 do end return 1", "1", "k"]).expect("sent");
            let mut pong = String::new();
            wait_until("the script ends or becomes busy", || {
                pong = call(observer, "PING");
                pong != "+PONG" || runner.has_reply()
            });
            is_done.store(true, Ordering::Relaxed);
            assert_eq!(pong, "+PONG");
            assert_eq!(read(runner), ":1");
        });
    });
}
