//! Decides which resources of a `move all`, a drain or a failback move at the same time.
//!
//! A move waits for the peer's next heartbeat, which is nearly all the time that a bare volume takes. So such moves go
//! together, in a *wave*. A guest or a service moves alone: its migration or start needs the link and both hosts.

/// Maximum number of moves in a wave. If the command is typed on another node, that node's daemon forwards each move as
/// a request of its own, and it forwards only a limited number at once.
pub const WAVE_LEN_MAX: usize = 8;

/// Divides `moves` into waves, and keeps their order.
pub fn waves<T>(moves: &[T], has_workload: fn(&T) -> bool) -> impl Iterator<Item = &[T]> {
    let runs = moves.chunk_by(move |one, next| !has_workload(one) && !has_workload(next));
    runs.flat_map(|run| run.chunks(WAVE_LEN_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_volumes_move_together_and_each_workload_alone() {
        let lengths = |moves: &[bool]| Vec::from_iter(waves(moves, |it| *it).map(<[bool]>::len));
        assert_eq!(lengths(&[false; 200]), [WAVE_LEN_MAX; 25]);
        assert_eq!(
            lengths(&[true, true, false, false, true, false]),
            [1, 1, 2, 1, 1]
        );
    }
}
