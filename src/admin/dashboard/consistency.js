// The panel for strong consistency in the Cluster section.

import { Card, html } from './dom.js'

// `info` has the fields of CLUSTER INFO. Renders nothing in the default mode.
export function Consistency({ info, nodeAddress }) {
  if ((info.cluster_consistency ?? 'async') === 'async') return null

  const addresses = ids => ids.split(',').filter(Boolean).map(nodeAddress)
  const voters = addresses(info.cluster_voters)
  const stats = [
    ['Mode', info.cluster_consistency, `a write needs ${info.cluster_copies_min} copies`],
    ['This node', info.cluster_shard_state, `term ${info.cluster_shard_term}`],
    ['In sync in this shard', info.cluster_shard_copies, addresses(info.cluster_shard_members).join(', ')],
    ['Voters', voters.length, voters.join(', ')],
  ]
  return html`
    <${Card} title="Consistency" aria-label="Consistency">
      <dl class="stats">
        ${stats.map(([name, value, note]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd><dd class="more">${note}</dd></div>`)}
      </dl>
    <//>`
}
