//! Turns each wait for a descriptor into a wait in the scheduler, and notes which process owns a descriptor.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use libc::{POLLIN, POLLOUT, c_int, c_short, c_void, pollfd};

use super::processes::{own_pid, resolve};
use super::threads::{Event, background, block, now, sleep, with_slack};
use super::{errno, fail, kernel, outside};

/// The end of the calling process closes `fd`.
pub(super) fn owned(fd: RawFd) -> RawFd {
    let pid = own_pid();
    if fd >= 0 {
        kernel(|kernel| kernel.owners.insert(fd, pid));
    }
    fd
}

fn is_ready(fd: RawFd, events: c_short) -> bool {
    // SAFETY: it gets one entry.
    outside(|| unsafe { libc::poll(&mut pollfd { fd, events, revents: 0 }, 1, 0) } > 0)
}

/// Whether the other end has closed the connection.
pub(crate) fn is_hung_up(fd: RawFd) -> bool {
    is_ready(fd, 0)
}

/// Keeps a copy of `fd` open while `wait` runs in the background.
pub(crate) fn keep_open(fd: RawFd, wait: impl FnOnce(RawFd) + Send + 'static) {
    // SAFETY: nothing else owns the new descriptor.
    let copy = unsafe { OwnedFd::from_raw_fd(libc::dup(fd)) };
    background(move || wait(copy.as_raw_fd()));
}

pub(super) fn await_ready(fd: RawFd, events: c_short, deadline: Option<Duration>) -> bool {
    while !is_ready(fd, events) {
        if !block(
            Event::Ready(vec![pollfd {
                fd,
                events,
                revents: 0,
            }]),
            deadline,
        ) {
            return false;
        }
    }
    true
}

/// Makes `call` when it cannot block, unless the socket's timeout comes first. `flags` are those of send(2).
pub(super) fn when_ready<T: From<i8>>(
    fd: RawFd,
    events: c_short,
    flags: c_int,
    call: impl FnOnce() -> T,
) -> T {
    // SAFETY: it takes integers.
    let blocks = || unsafe { libc::fcntl(fd, libc::F_GETFL) } & libc::O_NONBLOCK == 0;
    if flags & libc::MSG_DONTWAIT != 0 || is_ready(fd, events) || !blocks() {
        return call();
    }
    let option = if events == POLLIN {
        libc::SO_RCVTIMEO
    } else {
        libc::SO_SNDTIMEO
    };
    let mut time = libc::timeval {
        tv_sec: 0,
        tv_usec: 0,
    };
    let mut len = size_of_val(&time).try_into().unwrap();
    // SAFETY: `len` is that of `time`.
    unsafe {
        libc::getsockopt(
            fd,
            libc::SOL_SOCKET,
            option,
            (&raw mut time).cast(),
            &mut len,
        )
    };
    let timeout = Duration::from_secs(time.tv_sec.cast_unsigned())
        + Duration::from_micros(time.tv_usec.cast_unsigned());
    match await_ready(fd, events, (!timeout.is_zero()).then(|| now() + timeout)) {
        true => call(),
        false => fail(libc::EAGAIN),
    }
}

fn deadline(timeout_ms: c_int) -> Option<Duration> {
    Some(with_slack(
        now() + Duration::from_millis(timeout_ms.try_into().ok()?),
    ))
}

interpose! { real;
    fn poll(fds: *mut pollfd, count: usize, timeout_ms: c_int) -> c_int {
        let deadline = deadline(timeout_ms);
        let event = || Event::Ready(std::slice::from_raw_parts(fds, count).to_vec());
        loop {
            let ready = real(fds, count, 0);
            if ready != 0 || timeout_ms == 0 || !block(event(), deadline) {
                return ready;
            }
        }
    }
    fn epoll_wait(fd: RawFd, events: *mut c_void, count: c_int, timeout_ms: c_int) -> c_int {
        if timeout_ms != 0 {
            await_ready(fd, POLLIN, deadline(timeout_ms));
        }
        real(fd, events, count, 0)
    }
    fn read(fd: RawFd, buffer: *mut c_void, len: usize) -> isize {
        let fd = resolve(fd);
        when_ready(fd, POLLIN, 0, || real(fd, buffer, len))
    }
    fn write(fd: RawFd, buffer: *const c_void, len: usize) -> isize {
        let fd = resolve(fd);
        // A pipe or socket that is ready takes only this much for certain.
        let is_large_for_stream = len > libc::PIPE_BUF && libc::lseek(fd, 0, libc::SEEK_CUR) < 0;
        when_ready(fd, POLLOUT, 0, || real(fd, buffer, if is_large_for_stream { libc::PIPE_BUF } else { len }))
    }
    fn writev(fd: RawFd, pieces: *const libc::iovec, count: c_int) -> isize {
        let mut pieces = std::slice::from_raw_parts(pieces, count.try_into().unwrap()).iter();
        pieces.find(|piece| piece.iov_len > 0).map_or(0, |piece| write(fd, piece.iov_base, piece.iov_len))
    }
    fn flock(fd: RawFd, operation: c_int) -> c_int {
        while real(fd, operation | libc::LOCK_NB) != 0 {
            if operation & libc::LOCK_NB != 0 || errno() != libc::EWOULDBLOCK {
                return -1;
            }
            sleep(Duration::from_millis(50));
        }
        0
    }
    fn fcntl(fd: RawFd, command: c_int, argument: usize) -> c_int {
        match command {
            libc::F_DUPFD_CLOEXEC => owned(real(resolve(fd), command, argument)),
            _ => real(fd, command, argument),
        }
    }
    fn isatty(fd: RawFd) -> c_int { 0 }
    fn close(fd: RawFd) -> c_int {
        kernel(|kernel| {
            kernel.owners.remove(&fd);
            kernel.scheduler.timers.remove(&fd);
            kernel.processes.pidfds.remove(&fd);
        });
        real(fd)
    }
}
