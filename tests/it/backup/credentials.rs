//! The checks of temporary credentials. The inputs fail these checks, but are otherwise harmless.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use super::{Storage, info};
use crate::support::{TEST_TIMEOUT, wait_until};

/// Answers HTTP requests with `body`. Returns the URL and the heads of the requests.
fn serve(body: &'static str) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
            _ = write!(socket, "HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}");
            if sender.send(head.join("\n")).is_err() {
                return;
            }
        }
    });
    (url, requests)
}

fn s3_storage() -> Storage {
    let mut storage = Storage::directory();
    storage.url = "s3://bucket".to_owned();
    storage.env.push(("AWS_ENDPOINT_URL", "http://127.0.0.1:1".to_owned()));
    storage
}

#[test]
fn token_file_that_becomes_invalid_only_fails_the_upload() {
    let (url, requests) = serve(
        r#"{"AccessKeyId": "a", "SecretAccessKey": "b", "Token": "sécret",
            "Expiration": "2000-01-01T00:00:00Z"}"#,
    );
    let mut storage = s3_storage();
    let file = storage.dir.join("token");
    std::fs::write(&file, "secret ").expect("the directory is writable");
    storage.env.push(("AWS_CONTAINER_CREDENTIALS_FULL_URI", url));
    storage.env.push(("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.display().to_string()));
    let server = storage.start_server(&[]);
    let request = requests.recv_timeout(TEST_TIMEOUT).expect("a request");
    assert!(request.lines().any(|line| line == "authorization: secret"), "{request}");
    let has_error = |cause| info(&server, "backup_last_error").contains(cause);
    wait_until("the credentials are rejected", || has_error("invalid character"));
    std::fs::write(&file, "x".repeat(17 << 10)).expect("the directory is writable");
    wait_until("the token is rejected", || has_error("cannot use the token file"));
}

#[test]
fn oversized_web_identity_token_is_an_error() {
    let mut storage = s3_storage();
    let file = storage.dir.join("token");
    std::fs::write(&file, "x".repeat(17 << 10)).expect("the directory is writable");
    storage.env.push(("AWS_WEB_IDENTITY_TOKEN_FILE", file.display().to_string()));
    storage.env.push(("AWS_ROLE_ARN", "role".to_owned()));
    storage.env.push(("AWS_ENDPOINT_URL_STS", "https://127.0.0.1:1".to_owned()));
    storage.fail("list URL", "web identity token is too large");
}

#[test]
fn invalid_reply_of_the_instance_metadata_service_is_an_error() {
    // The second reply is a valid token, but not a valid name of a role.
    for body in ["sécret", "a~b"] {
        let (url, _requests) = serve(body);
        let mut storage = s3_storage();
        storage.env.push(("AWS_METADATA_ENDPOINT", url));
        storage.fail("list URL", "sent an invalid reply");
    }
}
