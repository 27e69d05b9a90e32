//! Computes the directed links that a network partition blocks.

use std::collections::BTreeSet;

use quorate_sim::case::plan::{Direction, Shape};
use quorate_sim::runtime::random::Stream;

/// Returns the links blocked by a partition around member `target`, as `(from, to)` member indexes.
pub fn blocked_links(
    shape: Shape,
    direction: Direction,
    target: usize,
    members: usize,
    rng: &mut Stream,
) -> BTreeSet<(usize, usize)> {
    let mut inside = vec![false; members];
    inside[target] = true;
    let others: Vec<_> = (0..members).filter(|other| *other != target).collect();
    let size = match shape {
        Shape::Isolate | Shape::Shatter => 1,
        Shape::Split(size) => size as usize,
        Shape::Halves => members / 2,
        // In a bridge partition, `target` stays connected to both sides. `size`, the number of
        // members on one side, still counts `target` as part of that side.
        Shape::Bridge => members.div_ceil(2),
    };
    for index in 1..size.min(members) {
        inside[others[(target + index) % others.len()]] = true;
    }
    if shape == Shape::Halves && rng.chance(500_000) {
        inside
            .iter_mut()
            .for_each(|is_inside| *is_inside = !*is_inside);
    }
    let is_cut = |from: usize, to: usize| match (shape, direction) {
        (Shape::Shatter, _) => true,
        (Shape::Bridge, _) if from == target || to == target => false,
        _ if inside[from] == inside[to] => false,
        (_, Direction::Both) => true,
        (_, Direction::Out) => inside[from],
        (_, Direction::In) => inside[to],
    };
    let links = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
    links
        .filter(|(from, to)| from != to && is_cut(*from, *to))
        .collect()
}

#[cfg(test)]
mod tests {
    use quorate_sim::runtime::random::Purpose;

    use super::*;

    fn sample_links(shape: Shape, direction: Direction, members: usize) -> Vec<(usize, usize)> {
        let rng = &mut Stream::new(1, Purpose::Faults, 0);
        blocked_links(shape, direction, 1, members, rng)
            .into_iter()
            .collect()
    }

    #[test]
    fn each_shape_blocks_the_expected_links() {
        assert_eq!(
            sample_links(Shape::Isolate, Direction::Out, 3),
            [(1, 0), (1, 2)]
        );
        assert_eq!(
            sample_links(Shape::Isolate, Direction::In, 3),
            [(0, 1), (2, 1)]
        );
        assert_eq!(sample_links(Shape::Isolate, Direction::Both, 3).len(), 4);
        assert_eq!(sample_links(Shape::Shatter, Direction::Both, 4).len(), 12);
        assert_eq!(
            sample_links(Shape::Bridge, Direction::Both, 3),
            [(0, 2), (2, 0)]
        );
        assert_eq!(sample_links(Shape::Bridge, Direction::Both, 5).len(), 8);
        assert_eq!(sample_links(Shape::Split(2), Direction::Both, 5).len(), 12);
        assert_eq!(sample_links(Shape::Halves, Direction::Both, 4).len(), 8);
        let rng = &mut Stream::new(1, Purpose::Faults, 0);
        assert!(blocked_links(Shape::Isolate, Direction::Both, 0, 1, rng).is_empty());
    }
}
