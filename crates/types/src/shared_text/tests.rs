use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn samples_of(values: &[Vec<u8>]) -> Samples {
    let mut samples = Samples::default();
    values.iter().for_each(|value| samples.push(value));
    samples
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|it| it == part)
}

fn piece_texts(shared: &[u8]) -> Vec<&[u8]> {
    pieces(shared).expect("it has pieces").into_iter().map(|piece| &shared[piece]).collect()
}

/// Values of a few words each, so that words and sequences of them recur to every degree.
fn values() -> impl Strategy<Value = Vec<Vec<u8>>> {
    (vec(vec(0..4u8, 1..30), 12), vec(vec(0..12usize, 0..6), 0..90)).prop_map(|(words, values)| {
        let join = |value: Vec<usize>| value.into_iter().flat_map(|it| words[it].clone()).collect();
        values.into_iter().map(join).collect()
    })
}

proptest! {
    #[test]
    fn each_piece_occurs_whole_in_many_values(values in values(), bytes_max in 8..2000usize) {
        let shared = select(samples_of(&values).as_slice(), bytes_max);
        prop_assert!(shared.len() <= bytes_max);
        for piece in piece_texts(&shared) {
            prop_assert!(values.iter().filter(|it| contains(it, piece)).count() >= VALUES_MIN);
        }
        let short = shorten(&shared, 8 + bytes_max / 4);
        prop_assert!(short.len() <= 8 + bytes_max / 4);
        prop_assert!(piece_texts(&shared).starts_with(&piece_texts(&short)));
    }

    #[test]
    fn search_keeps_exactly_the_pieces_of_the_remaining_values(values in values(), kept in 0..9usize) {
        let shared = select(samples_of(&values).as_slice(), 4096);
        let (mut search, mut erased) = (PieceSearch::new(&shared).unwrap(), shared.clone());
        values.iter().take(kept).for_each(|value| search.observe(&shared, value));
        search.erase_missing(&mut erased);
        let mut expected = piece_texts(&shared);
        expected.retain(|piece| values.iter().take(kept).any(|it| contains(it, piece)));
        prop_assert_eq!(piece_texts(&erased), expected);
        prop_assert_eq!(search.is_complete(), erased == shared);
    }

    #[test]
    fn halving_keeps_every_other_sample(values in values()) {
        let mut samples = samples_of(&values);
        samples.halve();
        prop_assert!(samples.as_slice().texts().eq(values.iter().step_by(2).map(Vec::as_slice)));
    }

    #[test]
    fn search_accepts_any_text(text in vec(0..12u8, 0..60)) {
        if let Some(mut search) = PieceSearch::new(&text) {
            search.observe(&text, &text);
            prop_assert!(search.is_complete());
        }
    }
}

#[test]
fn text_is_selected_from_the_eighth_value_however_often_one_repeats_it() {
    let secret = "the quick brown fox jumps over the lazy dog";
    let has_secret = |values: usize, repeats: usize| {
        let value = |n: usize| format!("{n}:{}", secret.repeat(usize::from(n < values) * repeats));
        let values = Vec::from_iter((0..100).map(|n| value(n).into_bytes()));
        contains(&select(samples_of(&values).as_slice(), 4096), b"brown fox")
    };
    assert_eq!([has_secret(7, 1), has_secret(7, 50), has_secret(8, 1)], [false, false, true]);
}
