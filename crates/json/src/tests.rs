//! Compares documents with a plain tree. Pieces, tree nodes and hashes are tiny in this build.

use std::ops::ControlFlow;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

#[derive(Debug, Clone)]
enum Model {
    Scalar(String),
    Array(Vec<Model>),
    Object(Vec<(String, Model)>),
}

impl Model {
    fn text(&self) -> String {
        match self {
            Self::Scalar(text) => text.clone(),
            Self::Array(items) => {
                format!("[{}]", items.iter().map(Self::text).collect::<Vec<_>>().join(","))
            }
            Self::Object(members) => {
                let members =
                    members.iter().map(|(name, value)| format!("\"{name}\":{}", value.text()));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }
        }
    }

    fn document(&self) -> Document {
        Document::parse(self.text().as_bytes(), DEPTH_MAX).expect("a model is JSON")
    }

    fn children(&mut self) -> Vec<&mut Self> {
        match self {
            Self::Scalar(_) => Vec::new(),
            Self::Array(items) => items.iter_mut().collect(),
            Self::Object(members) => members.iter_mut().map(|(_, value)| value).collect(),
        }
    }

    fn merge(&mut self, patch: &Self) {
        let Self::Object(changes) = patch else { return *self = patch.clone() };
        let mut members =
            if let Self::Object(members) = self { members.clone() } else { Vec::new() };
        for (name, change) in changes {
            if change.text() == "null" {
                members.retain(|(other, _)| other != name);
            } else {
                member(&mut members, name).merge(change);
            }
        }
        *self = Self::Object(members);
    }
}

fn member<'a>(members: &'a mut Vec<(String, Model)>, name: &str) -> &'a mut Model {
    let at = members.iter().position(|(other, _)| other == name).unwrap_or_else(|| {
        members.push((name.to_owned(), Model::Scalar("0".to_owned())));
        members.len() - 1
    });
    &mut members[at].1
}

fn names() -> impl Strategy<Value = String> {
    prop_oneof![4 => "[a-f]{1,2}", 1 => r#"([a,:\[\]{}éݢ]|\\"|\\\\|\\n|\\u001f){0,20}"#]
}

fn models() -> impl Strategy<Value = Model> {
    let scalar =
        prop_oneof!["null|true|-?[1-9][0-9]?(\\.5)?", names().prop_map(|it| format!("\"{it}\""))];
    scalar.prop_map(Model::Scalar).prop_recursive(3, 60, 12, |inner| {
        let object = vec((names(), inner.clone()), 0..14).prop_map(|pairs| {
            let mut members = Vec::new();
            pairs.into_iter().for_each(|(name, value)| *member(&mut members, &name) = value);
            Model::Object(members)
        });
        prop_oneof![vec(inner, 0..14).prop_map(Model::Array), object]
    })
}

/// The way to a value, the kind of change, and the arguments of the change.
type Change = (Vec<Index>, u8, [Index; 2], String, Model);

fn apply(change: &Change, mut model: &mut Model, editor: &mut Editor<'_>) -> Result<(), Error> {
    let (way, kind, [first, second], name, value) = change;
    let mut location = Location::new();
    for step in way {
        let count = model.children().len();
        if count > 0 {
            location.push(step.index(count) as u32);
            model = model.children().swap_remove(step.index(count));
        }
    }
    let count = model.children().len();
    let start = first.index(count + 1);
    let range = start..start + second.index(count - start + 1);
    match (kind, model) {
        (0, Model::Array(items)) => {
            items.drain(range.clone());
            editor.remove(&location, range)
        }
        (0, Model::Object(members)) => {
            members.drain(range.clone());
            editor.remove(&location, range)
        }
        (1..=4, Model::Array(items)) => {
            items.splice(start..start, vec![value.clone(); usize::from(*kind)]);
            editor.insert(&location, start, &vec![value.document(); usize::from(*kind)])
        }
        (1..=4, Model::Object(members)) if members.iter().all(|(other, _)| other != name) => {
            members.push((name.clone(), value.clone()));
            editor.add_member(&location, Name(name.as_bytes()), &value.document())
        }
        (5, model) => {
            model.merge(value);
            editor.merge(&location, &value.document())
        }
        (_, model) => {
            *model = value.clone();
            editor.set(&location, &value.document())
        }
    }
}

/// Checks every way to reach the values of a document.
fn check(value: Value<'_>, model: &mut Model) {
    let text = model.text();
    assert_eq!(String::from_utf8_lossy(&value.to_text()), text);
    assert_eq!((value.text_len(), value.count()), (text.len(), model.children().len()));
    assert_eq!(value.entries().count(), value.count());
    assert!(value.entry(value.count()).is_none() && value.member(Name(b"missing")).is_none());
    for (position, (entry, child)) in value.entries().zip(model.children()).enumerate() {
        let by_position = value.entry(position).expect("the position exists").value;
        assert_eq!(by_position.to_text(), entry.value.to_text());
        if let Some(name) = entry.name {
            let (found, by_name) = value.member(name).expect("the name exists");
            assert_eq!((found, by_name.to_text()), (position, entry.value.to_text()));
        }
        check(by_position, child);
    }
}

/// Moves everything, and allows the least progress per step.
struct Mover(usize);

impl Relocator for Mover {
    fn has_budget(&self) -> bool {
        false
    }

    fn should_move<T: ?Sized>(&mut self, allocation: &Arc<T>) -> bool {
        self.0 += tree::arc_bytes(size_of_val(&**allocation));
        true
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn changes_agree_with_a_plain_tree_and_leave_copies_alone(
        mut model in models(),
        changes in vec((vec(any::<Index>(), 0..3), 0..7_u8, any::<[Index; 2]>(), names(), models()), 0..25),
    ) {
        let (mut document, budget) = (model.document(), &mut Budget::unlimited());
        for change in &changes {
            let before = model.text();
            let mut editor = Editor::new(&document, budget);
            prop_assert_eq!(apply(change, &mut model, &mut editor), Ok(()));
            let old = std::mem::replace(&mut document, editor.finish().expect("it changed"));
            prop_assert_eq!(&*old.root().to_text(), before.as_bytes());
            check(document.root(), &mut model);
        }
    }

    #[test]
    fn one_editor_applies_many_changes(
        mut model in models(),
        changes in vec((vec(any::<Index>(), 0..4), 0..7_u8, any::<[Index; 2]>(), names(), models()), 1..40),
    ) {
        let (document, budget) = (model.document(), &mut Budget::unlimited());
        let mut editor = Editor::new(&document, budget);
        for change in &changes {
            prop_assert_eq!(apply(change, &mut model, &mut editor), Ok(()));
        }
        check(editor.finish().expect("it changed").root(), &mut model);
    }

    #[test]
    fn text_can_be_written_from_any_offset(model in models()) {
        let (document, text) = (model.document(), model.text());
        for offset in 0..=text.len() {
            let mut part = Vec::new();
            let _: ControlFlow<()> = document.write_from(offset, &mut |bytes| {
                part.extend_from_slice(bytes);
                if part.len() < 30 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            prop_assert!(text.as_bytes()[offset..].starts_with(&part));
            prop_assert!(part.len() >= 30.min(text.len() - offset));
        }
    }

    #[test]
    fn defragmentation_in_steps_moves_every_allocation(mut model in models()) {
        let (mut document, mut mover, mut cursor) = (model.document(), Mover(0), 0);
        while !document.defragment(&mut mover, &mut cursor) {}
        prop_assert_eq!(mover.0, document.heap_bytes());
        check(document.root(), &mut model);
    }

    #[test]
    fn locations_lead_to_the_selected_values(
        model in models(),
        path in r"\$(\.\.\*|\.\*|\.\.[a-c]|\[-1\]|\[::-2\]|\[1:\]|\[\?@>0\]){0,3}",
    ) {
        let (document, budget) = (model.document(), &mut Budget::unlimited());
        let matches = Path::parse(path.as_bytes())?.locate(document.root(), budget)?;
        for (value, location) in matches.values().zip(matches.locations(budget)?) {
            prop_assert_eq!(document.root().descend(&location).map(Value::to_text), Some(value.to_text()));
        }
    }

    #[test]
    fn doubles_are_preserved(numbers in vec(any::<u64>().prop_map(f64::from_bits), 100)) {
        for number in numbers.into_iter().filter(|number| number.is_finite()) {
            let document = Document::parse(format!("{number:e}").as_bytes(), 0)?;
            let stored = document.root().as_number().map(|stored| stored.to_f64().to_bits());
            prop_assert_eq!(stored, Some(number.to_bits()));
        }
    }

    #[test]
    fn strings_are_preserved(string in "[\\x00-\\x7fé😀]{0,40}") {
        let input = serde_json::to_string(&string)?;
        let document = Document::parse(input.as_bytes(), 0)?;
        prop_assert_eq!(&*document.root().to_text(), input.as_bytes());
        prop_assert_eq!(document.root().as_string(), Some(string.as_bytes().into()));
    }
}

#[test]
fn duplicate_name_keeps_the_first_position_and_the_last_value() {
    let many: String = (0..20).map(|n| format!(r#""{n}":0,"#)).collect();
    for (input, expected) in [
        (
            r#"{"a":1, "b":{"c":1,"c":[]}, "\u0061":3}"#.to_owned(),
            r#"{"a":3,"b":{"c":[]}}"#.to_owned(),
        ),
        (format!(r#"{{"a":1,{many}"a":2,"z":3}}"#), format!(r#"{{"a":2,{many}"z":3}}"#)),
    ] {
        let document = Document::parse(input.as_bytes(), DEPTH_MAX).expect("the input is JSON");
        assert_eq!(String::from_utf8_lossy(&document.root().to_text()), expected);
    }
}

#[test]
fn changing_every_entry_costs_a_few_steps_each() {
    let members: Vec<_> = (0..500).map(|at| format!("\"{at}\":[1,2]")).collect();
    let text = format!("{{{}}}", members.join(","));
    let document = Document::parse(text.as_bytes(), 2).unwrap();
    let (budget, new) = (&mut Budget::with_steps(500 * 30), Document::from(true));
    let mut editor = Editor::new(&document, budget);
    (0..500).rev().for_each(|at| editor.set(&[at, 1], &new).unwrap());
    let changed = editor.finish().unwrap();
    assert_eq!(&*changed.root().to_text(), text.replace(",2]", ",true]").as_bytes());
    assert_eq!(changed.root().member(Name(b"321")).unwrap().0, 321);
}

#[test]
fn integers_and_doubles_compare_exactly() {
    let (double, above) = (Number::Double(2_f64.powi(53)), Number::Integer((1 << 53) + 1));
    assert!(double.compare(above).is_lt() && above.compare(double).is_gt());
    assert!(double.compare(Number::Integer(1 << 53)).is_eq());
    assert!(Number::Double(-0.0).compare(Number::Integer(0)).is_eq());
}
