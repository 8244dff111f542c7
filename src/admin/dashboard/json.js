// Shows a JSON document as a tree. An array or object is fetched when it is opened, one page at a
// time. Scalars stay text, because JSON.parse would round long numbers.

import { ErrorMessage, html, plural, useLoaded, useState } from './dom.js'
import { fetchJson } from './edit.js'
import { runIn } from './routing.js'
import { throwIfError } from './server.js'

const PAGE_SIZE = 50
const PREVIEW_LENGTH_MAX = 300

// For each type of container: the command that returns its length, and the unit of the length.
const CONTAINERS = { array: ['JSON.ARRLEN', 'element'], object: ['JSON.OBJLEN', 'member'] }

// Returns `{label, path, type, summary}` for each `{label, path}`. The summary is the length of a
// container or the text of a scalar.
async function describe(target, keyName, nodes) {
  const replies = await runIn(target, nodes.map(({ path }) => ['JSON.TYPE', keyName, path]))
  const types = replies.map(reply => throwIfError(reply).flat()[0])
  const summaries = await runIn(target, nodes.map(({ path }, at) => [CONTAINERS[types[at]]?.[0] ?? 'JSON.GET', keyName, path]))
  return nodes.map((node, at) => ({ ...node, type: types[at], summary: summaries[at] }))
}

async function loadChildren(target, keyName, { path, type, summary }, from) {
  const labels =
    type === 'object'
      ? (throwIfError((await runIn(target, [['JSON.OBJKEYS', keyName, path]]))[0])[0] ?? []).slice(from, from + PAGE_SIZE)
      : Array.from({ length: Math.min(PAGE_SIZE, summary[0] - from) }, (_, at) => from + at)
  const nodes = labels.map(label => ({ label, path: `${path}[${JSON.stringify(label)}]` }))
  return nodes.length ? describe(target, keyName, nodes) : []
}

// Shows the children from index `from` on. Each further page is another instance.
function Children({ node, from, ...shared }) {
  const [hasMore, setHasMore] = useState(false)
  const [children, error] = useLoaded(() => loadChildren(shared.target, shared.keyName, node, from), [node])
  const left = node.summary[0] - from - PAGE_SIZE
  return html`
    ${error && html`<li><${ErrorMessage} error=${error} /></li>`}
    ${children?.map(child => html`<li key=${child.path}><${Node} node=${child} ...${shared} /></li>`)}
    ${left > 0 &&
    (hasMore
      ? html`<${Children} node=${node} from=${from + PAGE_SIZE} ...${shared} />`
      : children && html`<li><button type="button" onClick=${() => setHasMore(true)}>More (${left.toLocaleString('en')})</button></li>`)}`
}

function Actions({ path, onAction }) {
  const button = (action, name) => html`
    <button type="button" class="quiet" aria-label=${`${name} ${path}`}
      onClick=${() => onAction(action, path)}>${name}</button>`
  return html`<span class="buttons">
    ${button('json', 'Edit')}${path !== '$' && button('remove', 'Remove')}
  </span>`
}

function Node({ node, startsOpen = false, ...shared }) {
  const [isOpen, setIsOpen] = useState(startsOpen)
  const label = html`<b title=${node.path}>${node.label}</b>`
  if (node.summary?.error) return html`${label} <span class="chip bad">${node.summary.error}</span>`
  const unit = CONTAINERS[node.type]?.[1]
  const actions = html`<${Actions} path=${node.path} onAction=${shared.onAction} />`
  if (!unit) {
    // The reply is an array with the one match.
    const text = (node.summary ?? '').slice(1, -1)
    const preview =
      text.length > PREVIEW_LENGTH_MAX ? `${text.slice(0, PREVIEW_LENGTH_MAX)}…` : text
    return html`<p>${actions}${label} <span class="bulk">${preview}</span></p>`
  }
  return html`<details open=${isOpen} onToggle=${event => setIsOpen(event.target.open)}>
    <summary>
      ${actions}${label} <span class="chip">${plural(node.summary[0] ?? 0, unit)}</span>
    </summary>
    ${isOpen && html`<ul><${Children} node=${node} from=${0} ...${shared} /></ul>`}
  </details>`
}

export function JsonValue({ target, keyName, revision, onEdit, onError }) {
  const [nodes, error] = useLoaded(() => describe(target, keyName, [{ label: '$', path: '$' }]), [revision])
  if (!nodes) return html`<${ErrorMessage} error=${error} />`
  const onAction = (action, path) =>
    fetchJson(target, keyName, path).then(element => onEdit({ action, element }), onError)
  return html`<div class="scroll json" tabindex="0" role="region" aria-label="Document">
    <${Node} node=${nodes[0]} startsOpen target=${target} keyName=${keyName}
      onAction=${onAction} />
  </div>`
}
