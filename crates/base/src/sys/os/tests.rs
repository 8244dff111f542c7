//! Runs the same tests against each implementation that this system can compile.

macro_rules! check_implementation {
    ($os:ident) => {
        mod $os {
            use std::io::{ErrorKind, Write};
            use std::net::{TcpListener, TcpStream};
            use std::os::fd::AsFd;
            use std::time::Duration;

            use mio::{Interest, Poll, Token};

            use crate::sys::os::{Ready, $os as os};

            fn listen() -> (TcpListener, Poll) {
                let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
                listener.set_nonblocking(true).expect("a socket");
                let poll = Poll::new().expect("a poll");
                os::register_listener(poll.registry(), listener.as_fd(), Token(7))
                    .expect("a new listener");
                (listener, poll)
            }

            fn next_event(poll: &mut Poll) -> Ready {
                let mut readiness = os::Readiness::with_capacity(1);
                readiness.wait(poll, Duration::from_secs(60)).expect("a valid poll");
                readiness.iter().next().expect("an event before the timeout")
            }

            #[test]
            fn event_is_visible_in_the_poll_and_then_through_the_probe() {
                let (listener, mut poll) = listen();
                let mut readiness = os::Readiness::with_capacity(1);
                let probe = readiness.probe();
                let state = |poll: &Poll| {
                    let is_queued = crate::sys::os::have_events([poll.registry()].into_iter())[0];
                    (is_queued, probe.has_events())
                };
                assert_eq!(state(&poll), (false, false));
                let _client = TcpStream::connect(listener.local_addr().expect("an address"));
                assert_eq!(state(&poll), (true, false));
                readiness.wait(&mut poll, Duration::from_secs(60)).expect("a valid poll");
                assert_eq!((readiness.count(), state(&poll)), (1, (false, true)));
                readiness.clear();
                assert_eq!((readiness.count(), state(&poll)), (0, (false, false)));
            }

            #[test]
            fn connections_data_and_eof_are_reported() {
                let (listener, mut poll) = listen();
                let address = listener.local_addr().expect("an address");
                let mut client = TcpStream::connect(address).expect("a connection");
                assert_eq!(next_event(&mut poll).token, Token(7));
                let accepted = listener.accept().expect("a connection").0;
                let mut accepted = mio::net::TcpStream::from_std(accepted);
                let registered =
                    poll.registry().register(&mut accepted, Token(8), Interest::READABLE);
                registered.expect("a new socket");
                client.write_all(b"x").expect("an open connection");
                let data =
                    Ready { token: Token(8), readable: true, writable: false, read_closed: false };
                assert_eq!(next_event(&mut poll), data);
                drop(client);
                assert_eq!(next_event(&mut poll), Ready { read_closed: true, ..data });
            }

            #[test]
            fn stopped_listener_frees_its_address() {
                let (listener, poll) = listen();
                let address = listener.local_addr().expect("an address");
                assert!(TcpListener::bind(address).is_err());
                os::stop_listening(listener.as_fd()).expect("a listener");
                TcpListener::bind(address).expect("the address is free");
                let error = listener.accept().expect_err("the socket is not listening");
                assert_eq!(error.kind(), ErrorKind::InvalidInput);
                os::deregister_listener(poll.registry(), listener.as_fd()).expect("no error");
            }

            #[test]
            fn program_path_names_this_program() {
                let resolve = |path: std::io::Result<_>| {
                    path.and_then(std::fs::canonicalize).expect("the file exists")
                };
                assert_eq!(resolve(os::program_path()), resolve(std::env::current_exe()));
            }
        }
    };
}

#[cfg(target_os = "linux")]
check_implementation!(linux);
check_implementation!(portable);
