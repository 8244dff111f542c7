// The dialogs that create and change keys. A change is made only if what it replaces is still what
// the user saw, and it keeps the expiry of the key and of a hash field.

import { Dialog, formatBytes, html, useState } from './dom.js'
import { escape, isPlainText, unescape } from './escapes.js'
import { expecting, runIn } from './routing.js'
import { hex, text, throwIfError, toBytes } from './server.js'
import { typeName } from './values.js'

// The old and the new value must both fit into a request of 2 MiB.
const STRING_BYTES_MAX = 256 * 1024

// 100 years. EXPIRE could fail for a much larger value after the key has been created.
const TTL_SECONDS_MAX = 3_153_600_000

// A JSON value that uses more memory is not even fetched to find the length of its text.
const JSON_MEMORY_MAX = 4 * STRING_BYTES_MAX

const JSON_TYPE = 'ReJSON-RL'

const TRANSACTION_ATTEMPTS = 3

const CHANGED = 'The value was changed by another client. Nothing was saved.'
const EXISTS = 'A key with this name already exists. Nothing was saved.'

const runOne = async (target, command) => throwIfError((await runIn(target, [command]))[0])

// Runs `writes` atomically if all `checks` hold. A check is `[command, reply, message]`, where the
// message explains a different reply.
async function transact(target, key, checks, writes) {
  const guards = [[['WATCH', key], 'OK'], ...checks, [['MULTI'], 'OK']]
  const commands = [...guards.map(([command, reply]) => expecting(reply, command)), ...writes, ['EXEC']]
  for (let attempt = 0; attempt < TRANSACTION_ATTEMPTS; attempt++) {
    const replies = (await runIn(target, commands)).map(throwIfError)
    if (replies.length < commands.length) throw new Error(guards[replies.length - 1][2] ?? CHANGED)
    // EXEC returns null if the key was written after WATCH, perhaps to another element.
    if (replies.at(-1) !== null) return replies.at(-1).forEach(throwIfError)
  }
  throw new Error('Other clients keep changing the key. Nothing was saved.')
}

const isAbsent = (command, what) => [command, 0, `This ${what} already exists. Nothing was saved.`]

// Writing to a key that has expired would create it again, without an expiry.
const hasType = (key, type) => [
  ['TYPE', key],
  type,
  'The key no longer exists or has another type. Nothing was saved.',
]

const getJson = (key, path) =>
  ['JSON.GET', key, 'INDENT', '  ', 'NEWLINE', '\n', 'SPACE', ' ', path]

// Returns `{path, json, reply}` for the dialogs that change a JSON value. The server formats the
// text, because JSON.parse would round long numbers.
export async function fetchJson(target, key, path) {
  const limit = formatBytes(STRING_BYTES_MAX)
  const tooLong = new Error(`A value over ${limit} cannot be changed here. Select a part of it.`)
  const [memory] = await runOne(target, ['JSON.DEBUG', 'MEMORY', key, path])
  if (memory > JSON_MEMORY_MAX) throw tooLong
  const reply = await runOne(target, getJson(key, path))
  if (reply === null || reply === '[]') throw new Error('The value no longer exists.')
  if (toBytes(reply).length > STRING_BYTES_MAX) throw tooLong
  // The reply is an array with the one match. A JSON string cannot contain a line feed.
  return { path, reply, json: reply.slice(1, -1).replaceAll('\n  ', '\n').trim() }
}

// Returns `json` unchanged. Throws if it is invalid, or if the server would round an integer.
function checkJson(json) {
  try {
    JSON.parse(json)
  } catch (error) {
    throw new Error(`Invalid JSON: ${error.message}`)
  }
  const numbers = json.replace(/"(?:[^"\\]|\\.)*"/g, '').match(/-?\d[\d.eE+-]*/g) ?? []
  const isTooLarge = integer => integer < -(2n ** 63n) || integer >= 2n ** 64n
  const rounded = numbers.find(number => /^-?\d+$/.test(number) && isTooLarge(BigInt(number)))
  if (rounded) throw new Error(`${rounded} does not fit into 64 bits. Write it as a string.`)
  return json
}

// For each collection type: the name of an element, the inputs that describe one, and functions
// that return `[checks, writes]`. `changed` lists the inputs that `change` uses.
const COLLECTIONS = {
  hash: {
    unit: 'field',
    inputs: ['field', 'value'],
    changed: ['value'],
    add: (key, { field, value }) => [[isAbsent(['HEXISTS', key, field], 'field')], [['HSET', key, field, value]]],
    // HSET would remove the expiry of the field.
    change: (key, old, { value }) => [[[['HGET', key, old.field], old.value]], [['HSETEX', key, 'KEEPTTL', 'FIELDS', 1, old.field, value]]],
    remove: (key, old) => [[[['HGET', key, old.field], old.value]], [['HDEL', key, old.field]]],
  },
  list: {
    unit: 'element',
    inputs: ['value'],
    changed: ['value'],
    add: (key, { value }) => [[], [['RPUSH', key, value]]],
    change: (key, old, { value }) => [[[['LINDEX', key, old.index], old.value]], [['LSET', key, old.index, value]]],
    remove: (key, old) => {
      // No command removes by index, and LREM of the value could remove an equal element instead.
      const marker = Array.from(crypto.getRandomValues(new Uint8Array(16)), hex).join('')
      return [[[['LINDEX', key, old.index], old.value]], [['LSET', key, old.index, marker], ['LREM', key, 1, marker]]]
    },
  },
  set: {
    unit: 'member',
    inputs: ['member'],
    changed: ['member'],
    add: (key, { member }) => [[isAbsent(['SISMEMBER', key, member], 'member')], [['SADD', key, member]]],
    // Removing the only member first would delete the key and its expiry.
    change: (key, old, { member }) => [
      [[['SISMEMBER', key, old.member], 1], isAbsent(['SISMEMBER', key, member], 'member')],
      [['SADD', key, member], ['SREM', key, old.member]],
    ],
    remove: (key, old) => [[[['SISMEMBER', key, old.member], 1]], [['SREM', key, old.member]]],
  },
  zset: {
    unit: 'member',
    inputs: ['member', 'score'],
    changed: ['score'],
    add: (key, { member, score }) => [
      [[['ZSCORE', key, member], null, 'This member already exists. Nothing was saved.']],
      [['ZADD', key, score, member]],
    ],
    change: (key, old, { score }) => [[[['ZSCORE', key, old.member], old.score]], [['ZADD', key, score, old.member]]],
    remove: (key, old) => [[[['ZSCORE', key, old.member], old.score]], [['ZREM', key, old.member]]],
  },
  stream: {
    unit: 'entry',
    inputs: ['field', 'value'],
    add: (key, pairs) => [[], [['XADD', key, '*', ...Object.values(pairs)]]],
    remove: (key, old) => [[], [['XDEL', key, old.id]]],
  },
}

const inputsOf = type => COLLECTIONS[type]?.inputs ?? [type === JSON_TYPE ? 'json' : 'value']

const capitalize = name => name[0].toUpperCase() + name.slice(1)

// A draft is the state of an input for a bulk string: its text, and whether that has escapes.
const toDraft = (bulk = '') => (isPlainText(bulk) ? { text: bulk, isEscaped: false } : { text: escape(bulk), isEscaped: true })
const fromDraft = ({ text, isEscaped }) => (isEscaped ? unescape(text) : text)

function BulkInput({ label, draft, onChange }) {
  const [error, setError] = useState(null)
  // Changes the notation but not the bytes.
  const toggle = () => {
    try {
      const bulk = fromDraft(draft)
      if (draft.isEscaped && !isPlainText(bulk)) throw new Error('These bytes can be shown only with escapes.')
      onChange(draft.isEscaped ? toDraft(bulk) : { text: escape(bulk), isEscaped: true })
      setError(null)
    } catch (error) {
      // A new object, so that the checkbox is reset each time.
      setError({ message: error.message })
    }
  }
  // In a name, Enter submits the form. It would otherwise add a line feed that is easy to overlook.
  const onKeyDown = event => {
    if (event.key !== 'Enter' || event.shiftKey || event.isComposing || label.startsWith('Value')) return
    event.preventDefault()
    event.target.form.querySelector('footer :last-child').click()
  }
  return html`
    <div class="field">
      <header>${label}</header>
      <textarea aria-label=${label} class=${label === 'Value' ? 'tall' : ''} rows="1" spellcheck=${false} autocapitalize="off"
        value=${draft.text} onKeyDown=${onKeyDown} onInput=${event => onChange({ ...draft, text: event.target.value })}></textarea>
      <label><input type="checkbox" aria-label=${`${label} with escapes`} checked=${draft.isEscaped} onChange=${toggle} />Escapes (\\xff)</label>
      ${error && html`<p class="error">${error.message}</p>`}
    </div>`
}

// Returns the inputs for `names`, and a function that returns their bulk strings by name. A stream
// entry can have further pairs of inputs.
function useInputs(type, names, initial) {
  const [drafts, setDrafts] = useState({})
  const [pairs, setPairs] = useState(0)
  const isEntry = type === 'stream' && names.length > 0
  const more = Array.from({ length: isEntry ? pairs : 0 }, (_, at) => [`field ${at + 2}`, `value ${at + 2}`])
  const all = [...names, ...more.flat()]
  const draftOf = name => drafts[name] ?? toDraft(initial?.[name])
  const input = name => {
    const onChange = draft => setDrafts(old => ({ ...old, [name]: draft }))
    const onInput = event => onChange({ text: event.target.value, isEscaped: false })
    if (name === 'json')
      return html`<div class="field" key=${name}>
        <header>JSON</header>
        <textarea aria-label="JSON" class="tall" spellcheck=${false} autocapitalize="off"
          value=${drafts.json?.text ?? initial?.json ?? ''} onInput=${onInput}></textarea>
      </div>`
    if (name !== 'score') return html`<${BulkInput} key=${name} label=${capitalize(name)} draft=${draftOf(name)} onChange=${onChange} />`
    return html`<div class="field" key=${name}>
      <header>Score</header>
      <input aria-label="Score" required value=${draftOf(name).text} onInput=${event => onChange(toDraft(event.target.value))} />
    </div>`
  }
  const inputs = html`${all.map(input)} ${isEntry && html`<button type="button" onClick=${() => setPairs(pairs + 1)}>Add a field</button>`}`
  return [inputs, () => Object.fromEntries(all.map(name => [name, fromDraft(draftOf(name))]))]
}

function TtlInput({ seconds = '' }) {
  const [value, setValue] = useState(seconds)
  return html`<div class="field">
    <header>Time to live in seconds</header>
    <input name="value" type="number" min="1" max=${TTL_SECONDS_MAX} aria-label="Seconds" placeholder="no expiry"
      value=${value} onInput=${event => setValue(event.target.value)} />
  </div>`
}

// A number input also accepts forms such as `1e3`, which the server does not.
const wholeSeconds = input => String(Number(input))

export function NewKey({ target: keyspace, onCreate, onClose }) {
  const [type, setType] = useState('string')
  const [inputs, read] = useInputs(type, ['name', ...inputsOf(type)])
  const create = async seconds => {
    const { name, ...element } = read()
    const target = { ...keyspace, key: name, route: {} }
    if (name === '') throw new Error('Enter a name.')
    if (type === 'string') {
      const expiry = seconds ? ['EX', wholeSeconds(seconds)] : []
      if ((await runOne(target, ['SET', name, element.value, 'NX', ...expiry])) === null) throw new Error(EXISTS)
    } else {
      const writes =
        type === JSON_TYPE
          ? [['JSON.SET', name, '$', checkJson(element.json)]]
          : COLLECTIONS[type].add(name, element)[1]
      const expiry = seconds ? [['EXPIRE', name, wholeSeconds(seconds)]] : []
      await transact(target, name, [[['EXISTS', name], 0, EXISTS]], [...writes, ...expiry])
    }
    onCreate(name)
  }
  const field = html`
    <div class="field">
      <header>Type</header>
      <select aria-label="Type of the key" value=${type} onChange=${event => setType(event.target.value)}>
        ${['string', ...Object.keys(COLLECTIONS), JSON_TYPE].map(
          type => html`<option key=${type} value=${type}>${typeName(type)}</option>`,
        )}
      </select>
    </div>
    ${inputs}
    <${TtlInput} />`
  return html`<${Dialog} title="New key" text="An existing key is never replaced." field=${field} button="Create" onConfirm=${create} onClose=${onClose} />`
}

// The properties of the dialog for an action on the whole key.
function keyDialog({ action, element, target, keyName, meta, length, onDelete }, read) {
  const name = text(keyName)
  return {
    delete: {
      title: `Delete ${name}?`,
      text: `${length ?? 'The value'} will be permanently deleted.`,
      button: 'Delete',
      isDanger: true,
      onConfirm: () => runOne(target, ['UNLINK', keyName]).then(onDelete),
    },
    expiry: {
      title: `Set the expiry of ${name}`,
      text: 'Leave the field empty to remove the expiry.',
      field: html`<${TtlInput} seconds=${meta.ttl > 0 ? Math.ceil(meta.ttl / 1000) : ''} />`,
      button: 'Set',
      onConfirm: seconds => runOne(target, seconds ? ['EXPIRE', keyName, wholeSeconds(seconds)] : ['PERSIST', keyName]),
    },
    string: {
      title: name,
      text: 'The value is saved only if it has not changed in the meantime. The expiry is kept.',
      button: 'Save',
      onConfirm: async () => {
        if ((await runOne(target, ['SET', keyName, read().value, 'IFEQ', element.value, 'KEEPTTL'])) === null) throw new Error(CHANGED)
      },
    },
  }[action]
}

// The properties of the dialog for an action on one element of a collection.
function elementDialog({ action, element, target, keyName, meta }, read) {
  const { unit, add, change, remove } = COLLECTIONS[meta.type]
  const isPresent = hasType(keyName, meta.type)
  const apply = ([checks, writes]) => transact(target, keyName, [isPresent, ...checks], writes)
  const label = element && text(element.field ?? element.member ?? element.id ?? element.index).replace(/(?<=^.{60}).+/su, '…')
  const isUnchanged = values => Object.entries(values).every(([name, value]) => JSON.stringify(value) === JSON.stringify(element[name]))
  return {
    add: {
      title: `Add to ${text(keyName)}`,
      text: ['list', 'stream'].includes(meta.type) ? `The ${unit} is appended.` : `An existing ${unit} is never replaced.`,
      button: 'Add',
      onConfirm: () => apply(add(keyName, read())),
    },
    change: {
      title: `Edit ${unit} ${label}`,
      text: `The ${unit} is saved only if it has not changed in the meantime. The expiry is kept.`,
      button: 'Save',
      onConfirm: () => isUnchanged(read()) || apply(change(keyName, element, read())),
    },
    remove: {
      title: `Remove ${unit} ${label}?`,
      text: `The ${unit} will be permanently removed.${meta.total === 1 && meta.type !== 'stream' ? ' It is the last one, so the key will be deleted.' : ''}`,
      button: 'Remove',
      isDanger: true,
      onConfirm: () => apply(remove(keyName, element)),
    },
  }[action]
}

// The properties of the dialog for an action on one value of a JSON document.
function jsonDialog({ action, element: { path, json, reply }, target, keyName }, read) {
  const checks = [hasType(keyName, JSON_TYPE), [getJson(keyName, path), reply]]
  const apply = write => transact(target, keyName, checks, [write])
  return {
    json: {
      title: `Edit ${path === '$' ? text(keyName) : path}`,
      text: 'The value is saved only if it has not changed in the meantime. The expiry is kept.',
      button: 'Save',
      onConfirm: () => apply(['JSON.SET', keyName, path, checkJson(read().json)]),
    },
    remove: {
      title: `Remove ${path}?`,
      text: 'This value will be permanently removed.',
      field: html`<pre tabindex="0">${json}</pre>`,
      button: 'Remove',
      isDanger: true,
      onConfirm: () => apply(['JSON.DEL', keyName, path]),
    },
  }[action]
}

export function EditDialog(props) {
  // The key may be reloaded while the dialog is open. The dialog is about what the user saw.
  const [meta] = useState(props.meta)
  const names = {
    string: ['value'],
    json: ['json'],
    add: inputsOf(meta.type),
    change: COLLECTIONS[meta.type]?.changed,
  }[props.action]
  const [inputs, read] = useInputs(meta.type, names ?? [], props.element)
  const partDialog = meta.type === JSON_TYPE ? jsonDialog : elementDialog
  const dialog = keyDialog({ ...props, meta }, read) ?? partDialog({ ...props, meta }, read)
  return html`<${Dialog} field=${inputs} ...${dialog} onClose=${props.onClose} />`
}

// The buttons of one element. `element` has the complete values, also if the row shows a part.
export const RowActions = ({ type, element, onEdit }) => html`
  ${COLLECTIONS[type].change && html`<button type="button" class="quiet" onClick=${() => onEdit({ action: 'change', element })}>Edit</button>`}
  <button type="button" class="quiet" onClick=${() => onEdit({ action: 'remove', element })}>Remove</button>`

// The buttons of a key. The server checks the user's permissions.
export function KeyActions({ target, keyName, meta, onEdit, onError }) {
  const editString = async () => {
    // The range is inclusive, so a value over the limit yields one byte too many.
    const value = await runOne(target, ['GETRANGE', keyName, 0, STRING_BYTES_MAX])
    if (toBytes(value).length > STRING_BYTES_MAX) throw new Error(`A string over ${formatBytes(STRING_BYTES_MAX)} cannot be edited here.`)
    onEdit({ action: 'string', element: { value } })
  }
  const collection = COLLECTIONS[meta.type]
  return html`
    <p class="actions">
      ${meta.type === 'string' && html`<button type="button" onClick=${() => editString().catch(onError)}>Edit</button>`}
      ${collection && html`<button type="button" onClick=${() => onEdit({ action: 'add' })}>Add ${collection.unit}</button>`}
      <button type="button" onClick=${() => onEdit({ action: 'expiry' })}>Expiry</button>
      <button type="button" onClick=${() => onEdit({ action: 'delete' })}>Delete</button>
    </p>`
}
