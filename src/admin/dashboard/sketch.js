// Shows a probabilistic value: its parameters, and the items or quantiles that it can list. Also shows
// the best entries of a list of suggestions.

import { ErrorMessage, html, useLoaded } from './dom.js'
import { runIn } from './routing.js'
import { fields, text, throwIfError } from './server.js'

const PERCENTILES = [0, 50, 90, 99, 99.9, 100]

// A longer Top-K list is not fetched.
const K_MAX = 1000

async function load(target, keyName, prefix) {
  const call = async (name, ...args) => throwIfError((await runIn(target, [[`${prefix}.${name}`, keyName, ...args]]))[0])
  if (prefix === 'FT') {
    const list = await call('SUGGET', '', 'MAX', '100')
    return list.map((item, i) => [`#${i + 1}`, text(item)])
  }
  const info = fields(await call('INFO'))
  const facts = Object.entries(info).map(([name, value]) => [name, value?.toLocaleString('en') ?? 'none'])
  if (prefix === 'TOPK' && info.k <= K_MAX) {
    const list = await call('LIST', 'WITHCOUNT')
    for (let i = 0; i < list.length; i += 2) facts.push([`#${i / 2 + 1}`, `${text(list[i])} (${list[i + 1]})`])
  }
  if (prefix === 'TDIGEST' && info.Observations > 0) {
    const values = await call('QUANTILE', ...PERCENTILES.map(percent => String(percent / 100)))
    facts.push(...values.map((value, i) => [`p${PERCENTILES[i]}`, String(Number(value.toPrecision(6)))]))
  }
  return facts
}

// Returns the view for the type whose commands start with `prefix`.
export const sketchValue = prefix =>
  function SketchValue({ target, keyName, revision }) {
    const [facts, error] = useLoaded(() => load(target, keyName, prefix), [revision])
    if (!facts) return html`<${ErrorMessage} error=${error} />`
    return html`<dl class="entry facts">${facts.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`
  }
