//! Tests of the file locks.

use nix::fcntl::{Flock, FlockArg};

use super::*;

/// `overlay-agent` runs for months, and needs the lock of the DNS server again and again.
#[test]
fn a_process_waits_again_after_it_has_got_a_lock() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("lock");
    TIMED_OUT.store(true, Ordering::Relaxed);
    open_and_lock(path.to_str().unwrap(), Lock::File(LockMode::Exclusive)).unwrap();
    assert!(!TIMED_OUT.load(Ordering::Relaxed));
}

fn create(path: &std::path::Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

/// Released binaries and the reference plugins call flock(2), which ignores the locks of fcntl(2).
#[test]
fn whole_file_locks_conflict_with_flock() {
    let path = tempfile::NamedTempFile::new().unwrap();
    let _held = Flock::lock(create(path.path()), FlockArg::LockShared).unwrap();
    let file = create(path.path());
    assert!(!try_lock_file(&file, LockMode::Exclusive).unwrap());
    let error = acquire(&file, Lock::File(LockMode::Exclusive), Duration::from_millis(20)).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    assert!(try_lock_file(&file, LockMode::Shared).unwrap());
}

#[test]
fn a_waiting_process_gets_the_lock_when_it_is_released() {
    let path = std::env::temp_dir().join(format!("cnm-lock-released-{}", std::process::id()));
    let (locker, waiter, other) = (create(&path), create(&path), create(&path));
    acquire(&locker, Lock::Byte(1, LockMode::Exclusive), TIMEOUT).unwrap();
    acquire(&other, Lock::Byte(2, LockMode::Exclusive), TIMEOUT).unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| acquire(&waiter, Lock::Byte(1, LockMode::Exclusive), TIMEOUT));
        drop(locker);
        waiting.join().unwrap().unwrap();
    });
    fs::remove_file(path).unwrap();
}
