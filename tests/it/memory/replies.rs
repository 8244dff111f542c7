//! Unsent replies evict nothing, and share one budget.

use super::eviction::{MB, add_idle, call, info, key_names, set_maxmemory, start};
use crate::support::{Client, Reply, Server, wait_until};

const ELEMENTS: usize = 64;
const ELEMENT_BYTES: usize = 60_000;
const BUDGET: u64 = 32 * MB;

/// Starts a full cache with a list of 4 MB.
fn start_with_a_list(threads: &str) -> Server {
    let server = start(threads, "allkeys-lru", &[]);
    let client = &mut server.client();
    add_idle(client, &key_names("cache:", 500));
    (0..ELEMENTS).for_each(|_| _ = client.call(&["RPUSH", "list", &"x".repeat(ELEMENT_BYTES)]));
    set_maxmemory(client, 3 * MB);
    assert_eq!(info(client, "reply_budget"), BUDGET);
    server
}

fn read_list(client: &mut Client) {
    let Ok(Reply::Array(elements)) = client.read() else { panic!("expected the list") };
    assert_eq!(elements.len(), ELEMENTS);
}

/// Returns a client that has filled the budget, and has further requests that wait.
fn fill_budget(server: &Server) -> Client {
    let (mut client, mut stalled) = (server.client(), server.client());
    stalled.send_raw(&b"LRANGE list 0 -1\r\n".repeat(50)).expect("sent");
    wait_until("the budget is used up", || info(&mut client, "mem_temporary_replies") > BUDGET);
    stalled
}

#[test]
fn large_replies_wait_until_the_client_that_stopped_reading_is_closed() {
    let server = start_with_a_list("2");
    let (client, _stalled) = (&mut server.client(), fill_budget(&server));
    let mut readers = Vec::from_iter((0..6).map(|_| server.client()));
    readers.iter_mut().for_each(|it| it.send(&["LRANGE", "list", "0", "-1"]).expect("sent"));
    wait_until("the client is closed", || {
        assert_eq!(call(client, "SET small 1"), "+OK");
        let bytes = info(client, "mem_temporary_replies");
        assert!(bytes < BUDGET + 12 * MB, "{bytes} bytes of replies");
        info(client, "client_output_buffer_limit_disconnections") == 1
    });
    readers.iter_mut().for_each(read_list);
    assert_eq!(info(client, "evicted_keys"), 0);
    assert!(server.log().contains("which has stopped reading"));
}

/// The rest of the pipeline is larger than the buffers of the socket.
#[test]
fn client_can_send_its_whole_pipeline_before_it_reads() {
    let server = start_with_a_list("1");
    let mut client = fill_budget(&server);
    let name = "k".repeat(100_000);
    (0..160).for_each(|_| client.send(&["EXISTS", &name]).expect("the server reads"));
    (0..50).for_each(|_| read_list(&mut client));
    (0..160).for_each(|_| assert_eq!(client.read().expect("a reply"), Reply::Int(0)));
    assert_eq!(info(&mut client, "evicted_keys"), 0);
    assert_eq!(info(&mut client, "mem_temporary_replies"), 0);
}

#[test]
fn value_that_only_a_reply_refers_to_evicts_nothing() {
    let server = start("2", "volatile-lru", &[]);
    let (client, mut slow) = (&mut server.client(), server.client());
    add_idle(client, &key_names("cache:", 500));
    call(client, "SETRANGE large 20000000 x");
    set_maxmemory(client, 3 * MB);
    slow.send(&["GET", "large"]).expect("sent");
    wait_until("the reply has begun", || slow.has_reply());
    // Another copy takes the place of the one that is being sent.
    call(client, "SETRANGE large 0 y");
    assert_eq!(call(client, "SET small 1"), "+OK");
    assert_eq!(info(client, "evicted_keys"), 0);
    assert!(matches!(slow.read(), Ok(Reply::Bulk(value)) if value[0] == 0));
    wait_until("the old value is freed", || info(client, "mem_temporary_replies") == 0);
}
