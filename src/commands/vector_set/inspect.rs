//! Commands that describe a set or one element: VCARD, VDIM, VINFO, VEMB, VGETATTR and VLINKS.

use tsubame_base::protocol::Args;
use tsubame_vectorset::{Element, Projection, Quantization, VectorSet};

use super::{ELEMENT, FAST_READ, KEY, read_element, read_set, reply_attribute, reply_double};
use crate::commands::cost::{STEPS_PER_UPDATE, offload_if_expensive};
use crate::commands::{Arg, Arity, CommandError, CommandResult, CommandSpec, Cx, Run};

const READ_SET: CommandSpec =
    CommandSpec { complexity: "O(1)", arity: Arity::Exactly(2), args: &[KEY], ..FAST_READ };

static VCARD: CommandSpec = CommandSpec {
    name: "vcard",
    summary: "Returns the number of elements in a vector set.",
    run: Run::OnShard(vcard),
    ..READ_SET
};

static VDIM: CommandSpec = CommandSpec {
    name: "vdim",
    summary: "Returns the number of dimensions of the vectors in a vector set.",
    run: Run::OnShard(vdim),
    ..READ_SET
};

static VINFO: CommandSpec = CommandSpec {
    name: "vinfo",
    summary: "Returns the settings and the size of a vector set.",
    run: Run::OnShard(vinfo),
    ..READ_SET
};

static VEMB: CommandSpec = CommandSpec {
    name: "vemb",
    summary: "Returns the approximate vector of an element of a vector set.",
    arity: Arity::AtLeast(3),
    args: &[KEY, ELEMENT, Arg::pure_token("raw", "RAW").optional()],
    run: Run::OnShard(vemb),
    ..FAST_READ
};

static VGETATTR: CommandSpec = CommandSpec {
    name: "vgetattr",
    summary: "Returns the JSON attribute of an element of a vector set.",
    run: Run::OnShard(vgetattr),
    ..FAST_READ
};

static VLINKS: CommandSpec = CommandSpec {
    name: "vlinks",
    summary: "Returns the neighbors of an element in each layer of the graph of a vector set.",
    arity: Arity::AtLeast(3),
    args: &[KEY, ELEMENT, Arg::pure_token("withscores", "WITHSCORES").optional()],
    run: Run::OnShard(vlinks),
    ..FAST_READ
};

pub(super) static COMMANDS: &[&CommandSpec] = &[&VCARD, &VDIM, &VINFO, &VEMB, &VGETATTR, &VLINKS];

fn vcard(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    cx.reply.len_int(read_set(&mut cx.ks, args)?.map_or(0, VectorSet::len));
    Ok(())
}

fn vdim(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let set = read_set(&mut cx.ks, args)?.ok_or(CommandError::err("key does not exist"))?;
    cx.reply.len_int(set.settings().dimensions);
    Ok(())
}

fn vinfo(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let Some(set) = read_set(&mut cx.ks, args)? else {
        cx.reply.null_array();
        return Ok(());
    };
    let numbers = [
        ("hnsw-m", set.settings().m),
        ("vector-dim", set.settings().dimensions),
        ("projection-input-dim", set.projection().map_or(0, Projection::input_dimensions)),
        ("size", set.len()),
        ("max-level", set.max_level()),
        ("attributes-count", set.attribute_count()),
        // Sets have no IDs here, and the IDs of elements are dense.
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.len()),
    ];
    cx.reply.map(1 + numbers.len());
    cx.reply.simple("quant-type");
    cx.reply.simple(quantization_name(set.settings().quantization));
    for (name, number) in numbers {
        cx.reply.simple(name);
        cx.reply.len_int(number);
    }
    Ok(())
}

fn vemb(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let is_raw = args.len() == 4 && args.is(3, "raw");
    if args.len() > 3 && !is_raw {
        return Err(CommandError::err("invalid option"));
    }
    let set = read_set(&mut cx.ks, args)?;
    let Some((set, element)) = set.and_then(|set| Some((set, set.get(args.at(2))?))) else {
        cx.reply.null();
        return Ok(());
    };
    let (settings, vector) = (set.settings(), element.vector());
    if !is_raw {
        offload_if_expensive(settings.dimensions * STEPS_PER_UPDATE, cx.can_offload)?;
        cx.reply.array(settings.dimensions);
        vector.components().into_iter().for_each(|it| reply_double(&mut cx.reply, it));
        return Ok(());
    }
    let has_range = settings.quantization == Quantization::Int8;
    cx.reply.array(3 + usize::from(has_range));
    cx.reply.simple(quantization_name(settings.quantization));
    cx.reply.bulk(vector.code());
    reply_double(&mut cx.reply, vector.norm());
    if has_range {
        reply_double(&mut cx.reply, vector.range());
    }
    Ok(())
}

fn vgetattr(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    reply_attribute(&mut cx.reply, read_element(&mut cx.ks, args)?.and_then(Element::attribute));
    Ok(())
}

fn vlinks(cx: &mut Cx<'_>, args: &Args<'_>) -> CommandResult {
    let with_scores = args.len() == 4 && args.is(3, "withscores");
    if args.len() > 3 && !with_scores {
        return Err(CommandError::WrongArity(VLINKS.name.into()));
    }
    let Some(element) = read_element(&mut cx.ks, args)? else {
        cx.reply.null();
        return Ok(());
    };
    cx.reply.array(element.level() + 1);
    for links in (0..=element.level()).rev().map(|layer| element.links(layer)) {
        if with_scores {
            cx.reply.map(links.len());
        } else {
            cx.reply.array(links.len());
        }
        for link in links {
            cx.reply.bulk(link.element.name());
            if with_scores {
                reply_double(&mut cx.reply, link.score());
            }
        }
    }
    Ok(())
}

fn quantization_name(quantization: Quantization) -> &'static str {
    match quantization {
        Quantization::Float32 => "f32",
        Quantization::Int8 => "int8",
        Quantization::Binary => "bin",
    }
}
