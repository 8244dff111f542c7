//! Fuzzes the parsers of the search engine. The input is read as a query in each dialect, as an
//! expression, as a shape, as the answer of a shard, and as a definition whose words are separated
//! by spaces. Whatever is accepted is run.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tsubame_search::{
    Aggregation, Contents, Context, Definition, Error, Expression, Fetched, HashFields, Host, Plan,
    Query, QueryOptions, Reducer, Scorer, Selection, Source, Step, View, Words,
};

const SCHEMA: &[u8] =
    b"SCHEMA t TEXT INDEXEMPTY PHONETIC dm:en s GEOSHAPE g TAG INDEXMISSING n NUMERIC l GEO \
    v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";

/// Has one document, and interrupts a query that takes long.
struct OneDocument(Source);

impl Host for OneDocument {
    fn poll(&mut self) -> Result<(), Error> {
        Err(Error::Interrupted)
    }

    fn fetch(&mut self, keys: &[&[u8]], _: &Selection) -> Result<Fetched, Error> {
        Ok(Fetched { sources: vec![Some(self.0.clone()); keys.len()], is_view_current: false })
    }
}

fuzz_target!(|input: &[u8]| {
    let mut fields = HashFields::default();
    fields.push(b"t", &[b"running dogs run ", input].concat());
    for (name, value) in
        [("g", "a,b c"), ("n", "1.5"), ("l", "1,2"), ("v", "ab"), ("s", "POLYGON((0 0,9 0,0 9))")]
    {
        fields.push(name.as_bytes(), value.as_bytes());
    }
    let source =
        Source { contents: Contents::Hash(fields), expires_at_ms: None, stale_at_ms: None };
    let index = |text: &[u8]| {
        let words: Vec<&[u8]> = text.split(|byte| *byte == b' ').collect();
        let definition = Definition::parse(Words(&words)).ok()?;
        let is_hash = definition.key_type == tsubame_search::KeyType::Hash;
        Some(
            View::new(definition.into())
                .apply([(&b"key"[..], is_hash.then_some(&source))], &mut drop),
        )
    };
    index(input);
    let view = index(SCHEMA).expect("the schema is valid");
    let run = |text: &[u8], dialect, steps| {
        let options = QueryOptions {
            dialect,
            parameters: vec![(b"p", b"12"), (b"input", input)],
            ..Default::default()
        };
        let query = Query::parse(view.definition(), text, &options)?;
        _ = query.explain(view.definition());
        let mut pipeline =
            Aggregation::new(view.definition(), query, steps, (Some(Scorer::TfIdf), false))?;
        let host = &mut OneDocument(source.clone());
        let cx = &mut Context::new(host, 1 << 20);
        match dialect {
            4 => pipeline.combine(&[input, input], cx)?,
            _ => pipeline.run(view.clone(), cx)?,
        }
        pipeline.read(1, cx)
    };
    _ = run(input, 1, Vec::new());
    _ = run(input, 2, Vec::new());
    _ = run(b"@s:[WITHIN $input] | @s:[CONTAINS $input]", 2, Vec::new());
    let reducers = ["STDDEV", "TOLIST", "FIRST_VALUE"].map(|name| {
        let reducer = Reducer::parse(name.as_bytes(), Words(&[b"n"])).expect("the reducer exists");
        (reducer, name.as_bytes().into())
    });
    _ = run(b"*", 4, vec![Step::Group(Vec::new(), reducers.into())]);
    if let Ok(expression) = Expression::parse(input) {
        _ = run(b"*", 2, vec![Step::Apply(expression, (*b"result").into())]);
    }
});
