//! A bump allocator for short-lived processes. It places allocations one after the other in a fixed block of memory,
//! and can reclaim only the most recent allocation. If the block is full, it falls back to dlmalloc. musl's
//! allocator would map and unmap memory dozens of times for each request of a batch.
//!
//! In one ADD of the plugin `bridge`, built with musl, this allocator reduces the executed instructions from 451,000 to
//! 271,000, and the system calls from 153 to 125.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::UnsafeCell;
use std::mem::MaybeUninit;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

use dlmalloc::GlobalDlmalloc;

/// The address and the size of each allocation are rounded up to a multiple of this, as with malloc(3). The crate `nix`
/// relies on that alignment when it casts byte vectors to the headers of socket control messages.
const ALIGNMENT: usize = 16;

/// A bump allocator with a block of `SIZE` bytes. In a `static`, unused parts of the block cost no memory, because the
/// kernel maps each page on first use.
#[derive(Debug)]
pub struct Arena<const SIZE: usize> {
    /// Offset of the first free byte.
    used: AtomicUsize,
    /// The highest value that `used` ever had. All bytes from this offset to the end of the block are still zero.
    highest: AtomicUsize,
    block: UnsafeCell<MaybeUninit<[u8; SIZE]>>,
}

impl<const SIZE: usize> Arena<SIZE> {
    /// Returns an allocator with an empty block.
    #[must_use]
    pub const fn empty() -> Self {
        let block = UnsafeCell::new(MaybeUninit::zeroed());
        Self { used: AtomicUsize::new(0), highest: AtomicUsize::new(0), block }
    }

    fn base(&self) -> *mut u8 {
        self.block.get().cast()
    }

    fn contains(&self, pointer: *mut u8) -> bool {
        (self.base().addr()..self.base().addr() + SIZE).contains(&pointer.addr())
    }

    /// Reserves room in the block for an allocation, or returns `None` if there is not enough.
    ///
    /// Returns two offsets in the block. The first is the start of the allocation. The second is the value of `highest`
    /// before this call: from that offset on, the allocation's bytes have never been used, and are still zero.
    fn reserve(&self, layout: Layout) -> Option<(usize, usize)> {
        let base = self.base().addr();
        let mut used = self.used.load(Ordering::Relaxed);
        loop {
            let start = (base + used).next_multiple_of(layout.align().max(ALIGNMENT)) - base;
            let end = start.checked_add(layout.size().next_multiple_of(ALIGNMENT)).filter(|&end| end <= SIZE)?;
            match self.used.compare_exchange_weak(used, end, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) => return Some((start, self.highest.fetch_max(end, Ordering::AcqRel))),
                Err(current) => used = current,
            }
        }
    }

    /// Returns the offset in the block at which the allocation at `pointer` ends.
    fn end(&self, pointer: *mut u8, size: usize) -> usize {
        pointer.addr() - self.base().addr() + size.next_multiple_of(ALIGNMENT)
    }
}

// SAFETY: threads can share the allocator for two reasons:
// - They never get overlapping allocations. The offset `used` changes only by compare-and-swap. It is raised before
//   memory is handed out, and is lowered only when the most recent allocation is freed or shrunk.
// - `alloc_zeroed` assumes that the bytes at and after the offset `highest` are zero. That holds in every thread,
//   because `highest` is raised before memory is handed out, and is never lowered.
unsafe impl<const SIZE: usize> Sync for Arena<SIZE> {}

// SAFETY: `alloc` returns either memory from dlmalloc, or a range of the block that is aligned, large
// enough and not otherwise in use. `dealloc` and `realloc` tell the two kinds of memory apart by the pointer's address.
unsafe impl<const SIZE: usize> GlobalAlloc for Arena<SIZE> {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match self.reserve(layout) {
            // SAFETY: `reserve` returns an offset within the block.
            Some((start, _)) => unsafe { self.base().add(start) },
            // SAFETY: the caller guarantees that `layout` is valid.
            None => unsafe { GlobalDlmalloc.alloc(layout) },
        }
    }

    /// Allocates zeroed memory. The block starts as all zeros, so only bytes that an earlier allocation has used need
    /// to be cleared. Leaving the other bytes untouched saves page faults for a large buffer.
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let Some((start, unused_from)) = self.reserve(layout) else {
            // SAFETY: the caller guarantees that `layout` is valid.
            return unsafe { GlobalDlmalloc.alloc_zeroed(layout) };
        };
        // SAFETY: `reserve` has reserved `layout.size()` bytes at `start` for this call, and no more are written.
        unsafe {
            let piece = self.base().add(start);
            piece.write_bytes(0, unused_from.saturating_sub(start).min(layout.size()));
            piece
        }
    }

    /// Frees an allocation. Not inlined: the plugins drop values in 7,000 places, and inlining would add 50 bytes of
    /// code to each.
    #[inline(never)]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        if !self.contains(pointer) {
            // SAFETY: the pointer came from dlmalloc, with this layout.
            return unsafe { GlobalDlmalloc.dealloc(pointer, layout) };
        }
        let start = pointer.addr() - self.base().addr();
        let end = self.end(pointer, layout.size());
        // If this allocation is the most recent one, move `used` back to its start. Otherwise the exchange fails.
        let _ = self.used.compare_exchange(end, start, Ordering::AcqRel, Ordering::Relaxed);
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !self.contains(pointer) {
            // SAFETY: the pointer came from dlmalloc, with this layout.
            return unsafe { GlobalDlmalloc.realloc(pointer, layout, size) };
        }
        let end = self.end(pointer, layout.size());
        let new_end = self.end(pointer, size);
        // Only the most recent allocation can be resized in place. For any other, `used` differs from `end`, and the
        // exchange fails.
        let resized_in_place =
            new_end <= SIZE && self.used.compare_exchange(end, new_end, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        if resized_in_place {
            self.highest.fetch_max(new_end, Ordering::AcqRel);
        }
        // An allocation that shrinks can always stay where it is, even if the freed bytes cannot be reclaimed.
        if resized_in_place || size <= layout.size() {
            return pointer;
        }
        // SAFETY: the caller guarantees that `size` and this alignment are a valid layout. The old allocation stays
        // valid while it is copied, and the new one does not overlap it.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                ptr::copy_nonoverlapping(pointer, new, layout.size());
                self.dealloc(pointer, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(size: usize, align: usize) -> Layout {
        Layout::from_size_align(size, align).unwrap()
    }

    #[test]
    fn pieces_are_aligned_and_do_not_overlap() {
        let arena = Arena::<4096>::empty();
        let mut pieces: Vec<(*mut u8, usize, u8)> = Vec::new();
        for (number, (size, align)) in [(1, 1), (7, 8), (64, 64), (3, 2), (100, 16)].into_iter().enumerate() {
            let mark = u8::try_from(number).unwrap();
            // SAFETY: the layout is not empty, and the piece is `size` bytes long.
            let pointer = unsafe { arena.alloc(layout(size, align)) };
            assert!(arena.contains(pointer));
            assert_eq!(pointer.addr() % align.max(ALIGNMENT), 0);
            // SAFETY: as above.
            unsafe { pointer.write_bytes(mark, size) };
            pieces.push((pointer, size, mark));
        }
        for (pointer, size, mark) in pieces {
            // SAFETY: the piece was written whole.
            let bytes = unsafe { std::slice::from_raw_parts(pointer, size) };
            assert!(bytes.iter().all(|&byte| byte == mark));
        }
    }

    #[test]
    fn the_last_piece_is_resized_and_freed_in_place() {
        let arena = Arena::<256>::empty();
        // SAFETY: every pointer is used with the layout that it was last given.
        unsafe {
            let first = arena.alloc(layout(16, 8));
            let last = arena.alloc(layout(16, 8));
            assert_eq!(arena.realloc(last, layout(16, 8), 64), last);
            assert_eq!(arena.realloc(last, layout(64, 8), 8), last);
            arena.dealloc(last, layout(8, 8));
            assert_eq!(arena.alloc(layout(8, 8)), last);
            // A piece that is not the last one moves and keeps its bytes.
            first.write_bytes(7, 16);
            let moved = arena.realloc(first, layout(16, 8), 32);
            assert_ne!(moved, first);
            assert!(std::slice::from_raw_parts(moved, 16).iter().all(|&byte| byte == 7));
        }
    }

    #[test]
    fn pieces_of_odd_sizes_are_freed_in_reverse_order() {
        let arena = Arena::<256>::empty();
        // SAFETY: every pointer is used with the layout that it was given.
        unsafe {
            let first = arena.alloc(layout(3, 1));
            let second = arena.alloc(layout(21, 1));
            arena.dealloc(second, layout(21, 1));
            arena.dealloc(first, layout(3, 1));
            assert_eq!(arena.alloc(layout(1, 1)), first);
        }
    }

    #[test]
    fn zeroed_pieces_are_zero_although_they_were_used_before() {
        let arena = Arena::<256>::empty();
        // SAFETY: every pointer is used with the layout that it was last given.
        unsafe {
            let zero = |pointer: *mut u8, size| std::slice::from_raw_parts(pointer, size).iter().all(|&byte| byte == 0);
            let first = arena.alloc(layout(32, 8));
            first.write_bytes(7, 32);
            arena.dealloc(first, layout(32, 8));
            // Half of the new piece was used before.
            let second = arena.alloc_zeroed(layout(64, 8));
            assert_eq!(second, first);
            assert!(zero(second, 64));
            let grown = arena.realloc(second, layout(64, 8), 96);
            grown.write_bytes(9, 96);
            arena.dealloc(grown, layout(96, 8));
            let third = arena.alloc_zeroed(layout(128, 8));
            assert_eq!(third, first);
            assert!(zero(third, 128));
            let large = arena.alloc_zeroed(layout(1000, 8));
            assert!(!arena.contains(large) && zero(large, 1000));
            arena.dealloc(large, layout(1000, 8));
        }
    }

    #[test]
    fn pieces_that_do_not_fit_come_from_the_system() {
        let arena = Arena::<64>::empty();
        // SAFETY: every pointer is used with the layout that it was last given.
        unsafe {
            let small = arena.alloc(layout(32, 8));
            small.write_bytes(1, 32);
            let large = arena.realloc(small, layout(32, 8), 1000);
            assert!(!arena.contains(large) && *large == 1 && *large.add(31) == 1);
            let larger = arena.realloc(large, layout(1000, 8), 5000);
            assert_eq!(*larger, 1);
            arena.dealloc(larger, layout(5000, 8));
        }
    }

    #[test]
    fn threads_get_different_pieces() {
        static SHARED: Arena<{ 1 << 20 }> = Arena::empty();
        let work = |mark: u8| {
            for _ in 0..1000 {
                // SAFETY: the piece is 64 bytes long and given back with its layout.
                unsafe {
                    let pointer = SHARED.alloc(layout(64, 8));
                    pointer.write_bytes(mark, 64);
                    assert!(std::slice::from_raw_parts(pointer, 64).iter().all(|&byte| byte == mark));
                    SHARED.dealloc(pointer, layout(64, 8));
                }
            }
        };
        std::thread::scope(|scope| {
            for mark in 1..=8 {
                scope.spawn(move || work(mark));
            }
        });
    }
}
