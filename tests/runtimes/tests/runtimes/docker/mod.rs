//! Docker Engine with cnm's network driver `cnm-overlay`, on Debian 13. The reference plugins have no such driver.

mod own;
