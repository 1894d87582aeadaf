//! Finds a shorter life with the same fault. A try takes minutes, so the likeliest ones come first.

/// Returns the shortest selection of `steps` that failed within `tries` calls of `play`. The last of `steps` has failed.
///
/// `play` returns how many steps it had begun when the fault showed again, or `None` if it did not.
pub fn shrink<T: Clone + PartialEq>(
    mut steps: Vec<T>,
    tries: usize,
    mut play: impl FnMut(&[T]) -> Option<usize>,
) -> Vec<T> {
    let mut passed = Vec::new();
    for _ in 0..tries {
        let Some(mut candidate) = candidates(&steps).into_iter().find(|it| !passed.contains(it)) else { break };
        match play(&candidate) {
            Some(begun) => {
                candidate.truncate(begun);
                steps = candidate;
            }
            None => passed.push(candidate),
        }
    }
    steps
}

/// Keeps the last step, and leaves out all of the others, then each half of them, each quarter, and so on.
fn candidates<T: Clone>(steps: &[T]) -> Vec<Vec<T>> {
    let others = steps.len().saturating_sub(1);
    let mut candidates = Vec::new();
    let mut length = others;
    while length > 0 {
        for start in (0..others).step_by(length) {
            candidates.push([&steps[..start], &steps[others.min(start + length)..]].concat());
        }
        length = if length == 1 { 0 } else { length.div_ceil(2) };
    }
    candidates
}

/// Shrinks a life that fails once it has played all of `causes`. Returns the result and the number of tries.
fn check(causes: &[usize], tries: usize) -> (Vec<usize>, usize) {
    let mut played = 0;
    let shortest = shrink((1..=causes[causes.len() - 1]).collect(), tries, |steps| {
        played += 1;
        causes.iter().all(|cause| steps.contains(cause)).then_some(steps.len())
    });
    (shortest, played)
}

#[test]
fn a_fault_of_one_step_takes_at_most_one_try() {
    assert_eq!(check(&[30], 8), (vec![30], 1));
    assert_eq!(check(&[1], 8), (vec![1], 0));
}

#[test]
fn only_the_steps_that_cause_the_fault_remain() {
    for first in 1..17 {
        assert_eq!(check(&[first, 30], 11).0, [first, 30]);
        assert_eq!(check(&[first, 17, 30], 100).0, [first, 17, 30]);
    }
}

#[test]
fn shrinking_ends_at_its_bound_with_a_life_that_fails() {
    assert_eq!(check(&[2, 5], 0), (vec![1, 2, 3, 4, 5], 0));
    assert_eq!(check(&[2, 5], 3), (vec![1, 2, 5], 3));
}

#[test]
fn a_fault_that_shows_earlier_drops_the_later_steps() {
    assert_eq!(shrink(vec![1, 2, 3, 4, 5], 8, |steps| (steps[0] == 3).then_some(1)), [3]);
}
