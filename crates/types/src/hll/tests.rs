use proptest::collection::vec;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;

fn add_all(value: &mut Vec<u8>, elements: &[Vec<u8>], sparse_bytes_max: usize) {
    for element in elements {
        add(value, element, sparse_bytes_max).expect("the value is valid");
    }
}

fn registers(value: &[u8]) -> Registers {
    let mut registers = Registers::new();
    registers.merge(value).expect("the value is valid");
    registers
}

fn elements() -> impl Strategy<Value = Vec<Vec<u8>>> {
    vec(vec(any::<u8>(), 0..20), 0..400)
}

proptest! {
    #[test]
    fn registers_hold_the_highest_rank_in_both_encodings(
        elements in elements(),
        sparse_bytes_max in 0usize..1000,
    ) {
        let mut expected = [0; REGISTERS];
        for element in &elements {
            let (index, rank) = register_and_rank(element);
            expected[index] = rank.max(expected[index]);
        }
        let mut value = empty();
        add_all(&mut value, &elements, sparse_bytes_max);
        prop_assert!(is_valid(&value));
        prop_assert!(is_dense(&value) || value.len() <= sparse_bytes_max.max(18));
        prop_assert!(registers(&value).as_array() == &expected);
        let estimated = count(&value);
        make_dense(&mut value).expect("the value is valid");
        prop_assert!(registers(&value).as_array() == &expected);
        prop_assert_eq!(count(&value), estimated);
    }

    #[test]
    fn merge_equals_adding_the_elements_of_both(
        a in elements(),
        b in elements(),
        is_dense in any::<[bool; 2]>(),
    ) {
        let (mut first, mut second, mut both) = (empty(), empty(), empty());
        add_all(&mut first, &a, if is_dense[0] { 0 } else { 5000 });
        add_all(&mut second, &b, if is_dense[1] { 0 } else { 5000 });
        add_all(&mut both, &a, 0);
        add_all(&mut both, &b, 0);
        let mut merged = registers(&first);
        merged.merge(&second).expect("the value is valid");
        prop_assert!(merged.as_array() == registers(&both).as_array());
        prop_assert_eq!(Ok(merged.count()), count(&both));
        merged.merge_into(&mut first, 5000).expect("the value is valid");
        prop_assert!(registers(&first).as_array() == merged.as_array());
    }

    /// `SETRANGE` can put arbitrary bytes after a valid header. Every operation must succeed or
    /// return an error, never panic.
    #[test]
    fn corrupt_value_is_rejected(
        runs in vec(any::<u8>(), 0..60),
        element in vec(any::<u8>(), 0..8),
    ) {
        let mut value = empty();
        value.truncate(HEADER_BYTES);
        value.extend(&runs);
        prop_assert!(is_valid(&value));
        let estimated = count(&value);
        prop_assert_eq!(Registers::new().merge(&value), estimated.map(|_| ()));
        prop_assert_eq!(make_dense(&mut value.clone()).map(|_| ()), estimated.map(|_| ()));
        describe(&value);
        let added = add(&mut value, &element, 100);
        prop_assert!(added.is_ok() || estimated.is_err());
    }
}

#[test]
fn count_is_cached_until_a_register_changes() {
    let mut value = empty();
    assert_eq!(cached_count(&value), Some(0));
    mark_stale(&mut value);
    assert_eq!(cached_count(&value), None);
    set_cached_count(&mut value, 0x0102_0304);
    assert_eq!(cached_count(&value), Some(0x0102_0304));
    assert_eq!(add(&mut value, b"a", 3000), Ok(true));
    assert_eq!(cached_count(&value), None);
}

#[test]
fn self_test_passes() {
    // The seed is fixed, because the estimation error of random elements has no hard bound.
    self_test(&mut StdRng::seed_from_u64(1), 3000).expect("this seed is within the bounds");
}
