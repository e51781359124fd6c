//! Tests of the plugin `dnsname` and of `cnm-resolver`. As in a runtime, the plugin is called after the one that
//! connects the container.

mod own;
