//! A program for containers that resolves names, built with glibc and with musl.

use std::fs;
use std::ops::Deref;

use cnm_tests::Host;

use crate::Machine;

/// The option with which a container gets the programs `/lookup/glibc` and `/lookup/musl`.
pub const LOOKUP_VOLUME: &str = "--volume /srv/lookup:/lookup:ro";

/// The C libraries, which are also the names of the programs.
pub const C_LIBRARIES: [&str; 2] = ["glibc", "musl"];

/// Prints a line `NAME=RESULT` for each argument. The result is an IPv4 address, `unknown` or `failure`.
const SOURCE: &str = r#"#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **names) {
    for (int i = 1; i < count; i++) {
        struct addrinfo hints = {.ai_family = AF_INET}, *list;
        int error = getaddrinfo(names[i], 0, &hints, &list);
        const char *result = error == EAI_AGAIN ? "failure" : "unknown";
        if (!error) result = inet_ntoa(((struct sockaddr_in *) list->ai_addr)->sin_addr);
        printf("%s=%s\n", names[i], result);
    }
}"#;

/// Builds the programs, and writes them to the directory of [`LOOKUP_VOLUME`].
///
/// # Panics
/// If a compiler is missing.
pub fn install_lookup_programs<H: Deref<Target = Host>>(machine: &Machine<H>) {
    // The machine's root file system may have no compiler.
    let builder = Machine::with_programs(&[]);
    builder.write_file("/run/lookup.c", SOURCE);
    for (library, compiler) in C_LIBRARIES.into_iter().zip(["cc", "musl-gcc"]) {
        builder.run(&format!("{compiler} -static -s -o {} /run/lookup.c", builder.file(library)));
        let program = fs::read(builder.path(library)).expect("the compiled program");
        machine.write_file(&format!("/srv/lookup/{library}"), program);
    }
    machine.run("chmod -R a+rx /srv/lookup");
}
