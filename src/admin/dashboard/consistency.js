// The panel for strong consistency in the Cluster section.

import { Card, html } from './dom.js'

// For each value of `cluster_shard_state`: the style of its chip, and the problem of such a node.
const STATES = {
  serving: ['strong'],
  'in-sync': ['strong'],
  standby: [''],
  'too-few-copies': ['bad', 'refuses writes, because too few replicas are in sync'],
  waiting: ['bad', 'is waiting for a replica or for the voters'],
  down: ['bad', 'has restarted, and no primary has been elected since'],
  unconfirmed: ['warning', 'has restarted, and no other node has confirmed its data'],
  eligible: ['warning', 'has left the in-sync set, but has all committed writes and can be elected'],
  'out-of-sync': ['warning', 'is not in the in-sync set'],
  none: ['warning', 'has no role yet, or cannot reach the voters'],
}

export function describeState(state = 'none') {
  const [tone = '', problem] = STATES[state] ?? []
  return { tone, problem }
}

export const ShardState = ({ state = 'none' }) => html`<span class=${`chip ${describeState(state).tone}`}>${state}</span>`

// Splits a list of node IDs in CLUSTER INFO.
export const nodeIds = (list = '') => list.split(',').filter(Boolean)

// `info` has the fields of CLUSTER INFO. Renders nothing in the default mode of a cluster.
export function Consistency({ info, nodeAddress, isGroup }) {
  const { cluster_consistency: mode = 'async', cluster_shard_state: state } = info
  if (mode === 'async') return null

  const addresses = ids => nodeIds(ids).map(nodeAddress)
  const voters = addresses(info.cluster_voters)
  const { problem } = describeState(state)
  const stats = [
    mode === 'async-group'
      ? ['Mode', 'async', 'a failover can lose acknowledged writes']
      : ['Mode', mode, `a write needs ${info.cluster_copies_min} copies`],
    ['This node', state ?? '–', (state && problem) || `term ${info.cluster_shard_term}`],
    [isGroup ? 'In sync' : 'In sync in this shard', info.cluster_shard_copies, addresses(info.cluster_shard_members).join(', ')],
    ['Voters', voters.length, voters.join(', ')],
  ]
  return html`
    <${Card} title="Consistency" aria-label="Consistency">
      <dl class="stats consistency">
        ${stats.map(([name, value, note]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd><dd class="more">${note}</dd></div>`)}
      </dl>
    <//>`
}
