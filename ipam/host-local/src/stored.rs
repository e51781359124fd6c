//! Moves the files that earlier releases have stored to today's place.

use cni_protocol::Error;

use crate::holder_files::list_networks;
use crate::store::{DATA_DIR, Store};

/// Moves each network's holders out of the default `dataDir`, where 0.4.0 keeps them, and where a boot may delete them.
/// ADD and DEL read and move that file, too, because `dataDir` is the only writable place on some hosts.
pub fn take_over_holders() -> Result<(), Error> {
    for paths in list_networks(DATA_DIR)? {
        let store = Store::on_host(paths);
        let Some(mut store) = store.lock_existing()? else { continue };
        let content = store.read_holders()?;
        store.write_holders(&content)?;
    }
    Ok(())
}
