use proptest::collection::vec;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;

fn add_all(value: &mut Vec<u8>, elements: &[Vec<u8>], sparse_bytes_max: usize) {
    for element in elements {
        add(value, element, sparse_bytes_max).expect("it is whole");
    }
}

fn registers(value: &[u8]) -> Registers {
    let mut registers = Registers::new();
    registers.merge(value).expect("it is whole");
    registers
}

fn elements() -> impl Strategy<Value = Vec<Vec<u8>>> {
    vec(vec(any::<u8>(), 0..20), 0..400)
}

proptest! {
    #[test]
    fn registers_are_the_greatest_offers_however_they_are_kept(
        elements in elements(),
        sparse_bytes_max in 0usize..1000,
    ) {
        let mut wanted = [0; REGISTERS];
        for element in &elements {
            let (index, rank) = place_of(element);
            wanted[index] = rank.max(wanted[index]);
        }
        let mut value = empty();
        add_all(&mut value, &elements, sparse_bytes_max);
        prop_assert!(is_valid(&value));
        prop_assert!(is_dense(&value) || value.len() <= sparse_bytes_max.max(18));
        prop_assert!(registers(&value).all() == &wanted);
        let counted = count(&value);
        make_dense(&mut value).expect("it is whole");
        prop_assert!(registers(&value).all() == &wanted);
        prop_assert_eq!(count(&value), counted);
    }

    #[test]
    fn merging_is_adding_the_elements_of_both(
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
        merged.merge(&second).expect("it is whole");
        prop_assert!(merged.all() == registers(&both).all());
        prop_assert_eq!(Ok(merged.count()), count(&both));
        merged.add_to(&mut first, 5000).expect("it is whole");
        prop_assert!(registers(&first).all() == merged.all());
    }

    /// Whatever SETRANGE leaves behind a header is counted, changed or refused, and nothing worse.
    #[test]
    fn what_is_corrupt_is_refused(
        runs in vec(any::<u8>(), 0..60),
        element in vec(any::<u8>(), 0..8),
    ) {
        let mut value = empty();
        value.truncate(HEADER_BYTES);
        value.extend(&runs);
        prop_assert!(is_valid(&value));
        let counted = count(&value);
        prop_assert_eq!(Registers::new().merge(&value), counted.map(|_| ()));
        prop_assert_eq!(make_dense(&mut value.clone()).map(|_| ()), counted.map(|_| ()));
        describe(&value);
        let added = add(&mut value, &element, 100);
        prop_assert!(added.is_ok() || counted.is_err());
    }
}

#[test]
fn the_count_is_kept_until_a_register_changes() {
    let mut value = empty();
    assert_eq!(known_count(&value), Some(0));
    mark_stale(&mut value);
    assert_eq!(known_count(&value), None);
    keep_count(&mut value, 0x0102_0304);
    assert_eq!(known_count(&value), Some(0x0102_0304));
    assert_eq!(add(&mut value, b"a", 3000), Ok(true));
    assert_eq!(known_count(&value), None);
}

#[test]
fn it_passes_its_own_test() {
    // Of elements that are counted nobody can say beforehand by how much they are miscounted.
    self_test(&mut StdRng::seed_from_u64(1), 3000).expect("this seed is within the bounds");
}
