//! Stands in for the two functions of the C library by which chance enters a run.
//!
//! `getrandom` seeds every `HashMap`, the order of `select!`, and the ids of leases. `clock_gettime` is behind the
//! `Instant` and `SystemTime` of the standard library, which h2 and the values of keys use. Other threads get the real
//! functions.
#![allow(unsafe_code, reason = "the functions have the names and signatures of the C library")]

use std::cell::Cell;
use std::time::Duration;

thread_local! {
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
    static CLOCK: Cell<Option<Duration>> = const { Cell::new(None) };
}

pub(crate) fn seed(seed: u64) {
    RANDOM.set(Some(!seed));
    set_clock(Duration::ZERO);
}

pub(crate) fn set_clock(now: Duration) {
    CLOCK.set(Some(Duration::from_secs(1_800_000_000) + now));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    let Some(mut random) = RANDOM.get().map(fastrand::Rng::with_seed) else {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };
    for index in 0..length {
        // SAFETY: the caller provides `length` bytes.
        unsafe { buffer.add(index).write(random.u8(..)) };
    }
    RANDOM.set(Some(random.get_seed()));
    length as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> i32 {
    let Some(now) = CLOCK.get() else {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as i32;
    };
    // SAFETY: the caller provides a `timespec`.
    unsafe { time.write(libc::timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos() as _ }) };
    0
}
