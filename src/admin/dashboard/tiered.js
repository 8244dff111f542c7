// The panel for tiered storage in the Overview section.

import { Card, ErrorMessage, formatBytes, formatCount, html, useQuery } from './dom.js'
import { parseInfo, run } from './server.js'

const STATUS_MESSAGES = {
  full: 'The device is full. New values stay in memory.',
  failing: 'Writes to the device fail. New values stay in memory.',
}

// Renders nothing if tiered storage is disabled, or if the user may not run INFO.
export function TieredStorage() {
  const [info, error] = useQuery(async () => parseInfo(await run('INFO', 'tiered')), 2000)
  if (info?.tiered_enabled !== '1') return null

  const number = name => Number(info[`tiered_${name}`])
  const count = name => formatCount(number(name))
  const percentUsed = Math.round((100 * number('used_bytes')) / number('size_bytes'))
  const stats = [
    ['Stored', formatBytes(number('used_bytes')), `${percentUsed} % of ${formatBytes(number('size_bytes'))}`],
    ['Cold keys', count('cold_keys'), 'on the device only'],
    ['Reads', count('reads'), `with ${info.tiered_read_method}`],
    ['Written', formatBytes(number('written_bytes')), `${count('writes')} values`],
    ['Read errors', count('read_errors'), 'since the start'],
    ['Write errors', count('write_errors'), 'since the start'],
  ]
  const problems = [
    STATUS_MESSAGES[info.tiered_status],
    number('exhausted') && 'No more values can leave memory, so maxmemory-policy applies.',
  ]
  return html`
    <${Card} title="Tiered storage" aria-label="Tiered storage" id="tiered">
      <${ErrorMessage} error=${error} />
      ${problems.filter(Boolean).map(message => html`<${ErrorMessage} key=${message} error=${{ message }} />`)}
      <dl class="stats">
        ${stats.map(([name, value, note]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd><dd class="more">${note}</dd></div>`)}
      </dl>
    <//>`
}
