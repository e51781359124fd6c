//! The keys of the IPAM plugin `dhcp`, which are in the object `ipam`.

use crate::keys::declaration::*;

declare_keys! {
    /// DHCP options to send to the server, like `{"option": "host-name", "value": "web"}`. Instead of `value`,
    /// `fromArg` can name a key of `CNI_ARGS` that holds the value.
    PROVIDE: List = key("provide");
    /// DHCP options to request in addition to the defaults (subnet mask, routes, routers, DNS servers and domain), each
    /// like `{"option": "host-name"}`. If any entry has `"skipDefault": true`, only the listed options are requested.
    REQUEST: List = key("request");
    /// The metric of the routes.
    PRIORITY: Number = key("priority");
    /// The daemon's socket.
    DAEMON_SOCKET_PATH: Text = key("daemonSocketPath").default(Word("/run/cni/dhcp.sock"));
}
