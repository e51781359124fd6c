//! The servers in the containers and on the router. A container runs this test program for them.

use std::io::{self, Write};
use std::net::{TcpListener, UdpSocket};
use std::thread;

use crate::probe::{PRIVATE_PORT, PUBLISHED_PORT};

/// The variable with the container's name.
pub(crate) const NAME_VARIABLE: &str = "CNM_SOAK_CONTAINER";
/// The arguments with which the test program is a container's server.
pub(crate) const ARGUMENTS: &str = "--exact --ignored server::child_process::serve_in_a_container";

/// Sends each client a line with `name`, and then returns what the client sends.
pub(crate) fn serve_tcp(listener: TcpListener, name: &str) {
    let greeting = format!("{name}\n");
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let greeting = greeting.clone();
            thread::spawn(move || -> io::Result<u64> {
                (&stream).write_all(greeting.as_bytes())?;
                io::copy(&mut &stream, &mut &stream)
            });
        }
    });
}

mod child_process {
    use super::*;

    #[test]
    #[ignore = "the process of a container"]
    fn serve_in_a_container() {
        let name = std::env::var(NAME_VARIABLE).unwrap();
        for port in [PUBLISHED_PORT, PRIVATE_PORT] {
            serve_tcp(TcpListener::bind(("::", port)).unwrap(), &name);
        }
        // Like most UDP servers, this one lets the kernel choose the source of a response.
        let socket = UdpSocket::bind(("::", PUBLISHED_PORT)).unwrap();
        loop {
            if let Ok((_, client)) = socket.recv_from(&mut [0; 16]) {
                // Ignore the error: the container may have no route to the client.
                let _ = socket.send_to(name.as_bytes(), client);
            }
        }
    }
}
