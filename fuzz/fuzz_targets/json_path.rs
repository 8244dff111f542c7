//! Fuzzes JSONPath. The input is a path, a NUL byte and a document. Evaluation must end within its
//! budget, and replacing the matches must leave valid JSON.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_json::{Budget, DEPTH_MAX, Document, Editor, Error, INPUT_DEPTH_MAX, Path, outermost};

fuzz_target!(|input: &[u8]| {
    let _: Result<(), Error> = check(input);
});

fn check(input: &[u8]) -> Result<(), Error> {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let path = Path::parse(parts.next().unwrap_or_default())?;
    let text = parts.next().unwrap_or(br#"{"a":[1,2.5,{"a":"b"}],"b":null}"#);
    let document = Document::parse(text, INPUT_DEPTH_MAX)?;
    let budget = &mut Budget::with_steps(50_000);
    let mut locations = path.locate(document.root(), budget)?.locations(budget)?;
    outermost(&mut locations);
    let mut editor = Editor::new(&document, budget);
    locations.iter().take(20).try_for_each(|location| editor.merge(location, &document))?;
    if let Some(changed) = editor.finish() {
        let text = changed.root().to_text();
        assert_eq!(Document::parse(&text, DEPTH_MAX).unwrap().root().to_text(), text);
    }
    Ok(())
}
