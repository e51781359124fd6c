//! Uses each input as the query of a container, and as the behaviour of upstream servers.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    cnm_resolver::fuzz::handle_message(input);
    cnm_resolver::fuzz::forward_queries(input);
});
