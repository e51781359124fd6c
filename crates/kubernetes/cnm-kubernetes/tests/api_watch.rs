//! The watch of the Kubernetes API, with a server on the loopback interface that follows a script.

#![expect(clippy::unwrap_used, reason = "a panic shows the line where the test failed")]

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use cnm_kubernetes::api_watch::{self, ApiEvent};
use futures_util::StreamExt;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{ApiResource, DynamicObject};
use kube::{Api, Config, ResourceExt};
use serde_json::{Value, json};

/// What the server does with a request.
enum Response {
    /// Refuses the request with this status.
    Status(u16),
    /// Delivers a page with one object, and the token for the next page.
    Page(&'static str, &'static str),
    /// Delivers these events, and ends the watch after a second.
    Watch(Vec<Value>),
    /// Accepts the watch, and ends it at once.
    End,
    /// Accepts the watch, and never ends it.
    Silence,
}

fn object(name: &str, version: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "resourceVersion": version}})
}

fn status(code: u16) -> Value {
    json!({"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code, "message": "no"})
}

/// Answers one request for each line of the script, which has a part of the expected request and the response.
fn serve(listener: &TcpListener, script: Vec<(&'static str, Response)>) -> Vec<TcpStream> {
    let mut silent_streams = Vec::new();
    for (expected, response) in script {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let request = Vec::from_iter(lines.take_while(|line| !line.is_empty())).remove(0);
        assert!(request.contains(expected), "{request} lacks {expected}");

        let code = if let Response::Status(code) = response { code } else { 200 };
        write!(stream, "HTTP/1.1 {code} Status\r\nConnection: close\r\n\r\n").unwrap();
        match response {
            Response::Status(code) => write!(stream, "{}", status(code)).unwrap(),
            Response::Page(name, token) => {
                let metadata = json!({"resourceVersion": "10", "continue": token});
                let items = [object(name, "1")];
                let list = json!({"apiVersion": "v1", "kind": "NamespaceList", "metadata": metadata, "items": items});
                write!(stream, "{list}").unwrap();
            }
            Response::Watch(events) => {
                for event in events {
                    writeln!(stream, "{event}").unwrap();
                }
                // Wait for the timeout, or until the client closes the connection.
                stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
                let _ = stream.peek(&mut [0]);
            }
            Response::End => {}
            Response::Silence => silent_streams.push(stream),
        }
    }
    silent_streams
}

/// Asserts that a watch makes the requests of `script`, and delivers the `expected` events.
async fn assert_events(script: Vec<(&'static str, Response)>, expected: &[&str]) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = Config::new(format!("http://{}", listener.local_addr().unwrap()).parse().unwrap());
    config.root_cert = Some(Vec::new());
    let server = thread::spawn(move || serve(&listener, script));

    let client = api_watch::create_client(config).unwrap();
    let api = Api::<DynamicObject>::all_with(client, &ApiResource::erase::<Namespace>(&()));
    let mut events = api_watch::watch(api, Some(1));
    for expected in expected {
        let event = match events.next().await.unwrap() {
            ApiEvent::Listed(object) => format!("Listed {}", object.name_any()),
            ApiEvent::Changed(object) => format!("Changed {}", object.name_any()),
            other => format!("{other:?}"),
        };
        assert!(event.contains(expected), "{event} instead of {expected}");
    }
    server.join().unwrap();
}

#[tokio::test]
async fn a_busy_api_is_reported_until_the_missed_changes_have_arrived() {
    for code in [429, 503, 504] {
        let change = json!({"type": "ADDED", "object": object("two", "11")});
        let script = vec![
            ("limit=1", Response::Page("one", "")),
            ("resourceVersion=10", Response::Status(code)),
            ("resourceVersion=10", Response::Watch(vec![change])),
        ];
        let failure = format!("status {code}");
        assert_events(script, &["ListStarted", "Listed one", "ListComplete", &failure, "Changed two", "CaughtUp"])
            .await;
    }
}

#[tokio::test]
async fn a_watch_that_ends_at_once_or_stays_silent_has_not_caught_up() {
    let script = vec![
        ("limit=1", Response::Page("one", "")),
        ("watch=true", Response::End),
        ("watch=true", Response::Silence),
        ("watch=true", Response::Watch(Vec::new())),
    ];
    assert_events(script, &["ListStarted", "Listed one", "ListComplete", "at once", "not answer", "CaughtUp"]).await;
}

#[tokio::test]
async fn an_expired_watch_lists_again_and_a_refused_page_does_not_restart_the_list() {
    let script = vec![
        ("limit=1", Response::Page("one", "")),
        ("watch=true", Response::Watch(vec![json!({"type": "ERROR", "object": status(410)})])),
        ("limit=1", Response::Page("two", "next")),
        ("continue=next", Response::Status(429)),
        ("continue=next", Response::Page("three", "")),
    ];
    let first_list = ["ListStarted", "Listed one", "ListComplete"];
    let second_list = ["status 410", "ListStarted", "Listed two", "status 429", "Listed three", "ListComplete"];
    assert_events(script, &[&first_list[..], &second_list[..]].concat()).await;
}
