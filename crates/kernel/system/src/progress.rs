//! Shows the progress of a long command in one line on the terminal, like `network 3 of 500, container 7 of 20`.
//!
//! A loop wraps its items in [`count`], which keeps the loop's position in a process-wide list. If the command has
//! called [`show`], a background thread periodically draws the progress line from that list.

use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// How long a command runs before its progress is shown.
const DELAY: Duration = Duration::from_secs(2);
/// How often the progress line is redrawn.
const INTERVAL: Duration = Duration::from_millis(200);
/// Erases from the cursor to the end of the line.
const ERASE: &str = "\x1b[K";

/// How far one loop has got, for example `network 3 of 500`.
struct Position {
    noun: &'static str,
    step: usize,
    steps: usize,
}

/// Locks and returns the process-wide list that says how far each running [`count`] loop has got. With nested loops,
/// the outermost loop comes first.
fn positions() -> MutexGuard<'static, Vec<Position>> {
    static POSITIONS: Mutex<Vec<Position>> = Mutex::new(Vec::new());
    POSITIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The iterator that [`count`] returns.
#[derive(Debug)]
pub struct Counted<I> {
    items: I,
    /// The index of this loop's entry in [`positions`]: 0 for the outermost loop, 1 for a loop nested in it, and so on.
    depth: usize,
}

/// Wraps a loop's items, so that the progress line counts them.
pub fn count<I: ExactSizeIterator>(noun: &'static str, items: impl IntoIterator<IntoIter = I>) -> Counted<I> {
    let items = items.into_iter();
    let mut positions = positions();
    positions.push(Position { noun, step: 0, steps: items.len() });
    Counted { items, depth: positions.len() - 1 }
}

impl<I: Iterator> Iterator for Counted<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.items.next()?;
        if let Some(position) = positions().get_mut(self.depth) {
            position.step += 1;
        }
        Some(item)
    }
}

impl<I> Drop for Counted<I> {
    fn drop(&mut self) {
        positions().truncate(self.depth);
    }
}

/// A guard that shows the progress line on stderr until the guard is dropped.
#[derive(Debug)]
pub struct Display(Option<(Sender<()>, JoinHandle<()>)>);

/// Starts a thread that shows the progress on stderr, beginning after two seconds. Does nothing unless stderr is a
/// terminal.
///
/// A caller that blocks signals must do so before this call, so that the thread inherits the signal mask.
#[must_use]
pub fn show() -> Display {
    if !io::stderr().is_terminal() || std::env::var_os("TERM").is_some_and(|terminal| terminal == "dumb") {
        return Display(None);
    }

    let (stop, stopped) = mpsc::channel();
    let write_lines = move || {
        let mut pause = DELAY;
        let mut is_drawn = false;
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let describe = |Position { noun, step, steps }: &Position| format!("{noun} {step} of {steps}");
            write_line(&positions().iter().map(describe).collect::<Vec<_>>().join(", "));
            is_drawn = true;
            pause = INTERVAL;
        }
        if is_drawn {
            write_line("");
        }
    };
    Display(thread::Builder::new().spawn(write_lines).ok().map(|thread| (stop, thread)))
}

/// Draws the progress line. The cursor returns to the first column, so that a warning overwrites the line.
fn write_line(text: &str) {
    let _ = io::stderr().write_all(format!("{text}{ERASE}\r").as_bytes());
}

impl Drop for Display {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            // Closing the channel ends the thread's loop.
            drop(stop);
            let _ = thread.join();
        }
    }
}
