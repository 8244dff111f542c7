// The Console section: runs a command line on the node that owns its keys.

import { Card, Dialog, ErrorMessage, Loading, html, useEffect, useQuery, useRef, useState } from './dom.js'
import { escape, isPlainText, splitLine } from './escapes.js'
import { Hints, completions, fetchDocs, leadingKey } from './hints.js'
import { fetchNodes, runIn } from './routing.js'
import { fields, isBinary, run } from './server.js'

const ENTRIES_MAX = 100
const OUTPUT_CHARS_MAX = 100_000

// Each line runs on a new connection, so these commands would mislead. After MULTI, for example,
// the next command would run immediately.
const NEEDS_CONNECTION =
  /^(MULTI|EXEC|DISCARD|(UN)?WATCH|[PS]?(UN)?SUBSCRIBE|MONITOR|P?SYNC|AUTH|HELLO \S+|RESET|ASKING|READONLY|READWRITE|WAIT(AOF)?|CLIENT (REPLY|TRACKING|CACHING))( |$)/i

// The commands that need a confirmation, and their effects. The ACL category @dangerous is too
// broad for this: it includes INFO.
const DESTRUCTIVE = [
  [/^FLUSHALL /, 'deletes all keys of all databases'],
  [/^FLUSHDB /, 'deletes all keys of the selected database'],
  [/^(SFLUSH|TRIMSLOTS|CLUSTER FLUSHSLOT) /, 'deletes all keys of the given slots'],
  [/^SWAPDB /, 'swaps two databases for all clients'],
  [/^(REPLICAOF|SLAVEOF|CLUSTER REPLICATE) (?!NO ONE )/, 'replaces all data with that of another server'],
  [/^SHUTDOWN (?!ABORT )/, 'stops the server'],
  [/^DEBUG (?!HELP |OBJECT )/, 'can stop the server or discard data'],
  [/^(FUNCTION (FLUSH|DELETE|RESTORE)|SCRIPT FLUSH) /, 'can delete code that clients use'],
  [/^FT\._?DROP\w* /, 'deletes the index, and can delete its documents'],
  [/^ACL (DELUSER|LOAD) /, 'can delete users and disconnect their clients'],
  [/^CLUSTER (RESET|FORGET|FLUSHSLOTS|DELSLOTS|DELSLOTSRANGE) /, 'removes nodes or slots from the cluster'],
]

function destructiveEffect(line) {
  try {
    const words = `${splitLine(line).join(' ').toUpperCase()} `
    return DESTRUCTIVE.find(([pattern]) => pattern.test(words))?.[1]
  } catch {
    // `execute` reports the syntax error.
    return undefined
  }
}

const quote = bulk => `"${escape(bulk).replaceAll('"', '\\"')}"`

// Formats a reply like redis-cli.
function format(reply) {
  if (reply === null) return '(nil)'
  if (reply.error !== undefined) return `(error) ${reply.error}`
  if (typeof reply === 'string' || isBinary(reply)) return quote(reply)
  if (typeof reply !== 'object') return String(reply)
  const isMap = !Array.isArray(reply)
  const items = isMap ? reply.map : reply
  const lines = items.map((item, at) => {
    const number = `${String(at + 1).padStart(String(items.length).length)}${isMap ? '#' : ')'} `
    const prefix = isMap ? `${number}${format(item[0])} => ` : number
    return prefix + format(isMap ? item[1] : item).replaceAll('\n', `\n${' '.repeat(prefix.length)}`)
  })
  return lines.join('\n') || '(empty)'
}

// Shows OK and text of several lines, such as that of INFO, without quotes.
function formatOutput(reply) {
  const lines = typeof reply === 'string' && reply.replaceAll('\r\n', '\n')
  const isReport = lines && lines.endsWith('\n') && lines.trim().includes('\n') && isPlainText(lines)
  const output = isReport ? lines : reply === 'OK' || reply === 'PONG' ? reply : format(reply)
  if (output.length <= OUTPUT_CHARS_MAX) return output
  return `${output.slice(0, OUTPUT_CHARS_MAX)}\n(${(output.length - OUTPUT_CHARS_MAX).toLocaleString('en')} more characters are not shown)`
}

// Runs a line. Returns its `output`, the `node` that replied, and the `db` for the next line.
async function execute(line, docs, { db, node, isCluster }) {
  try {
    const args = splitLine(line)
    const refused = NEEDS_CONNECTION.exec(args.slice(0, 2).join(' '))
    if (refused) throw new Error(`${refused[1].toUpperCase()} is not available here, because each command runs on a new connection.`)
    const isSelect = /^select$/i.test(args[0])
    const key = leadingKey(docs, args)
    const target = { db: isSelect ? 0 : db, touches: true, isCluster, key, node, route: {} }
    const [reply] = await runIn(target, [args])
    const nextDb = isSelect && reply === 'OK' ? Number(args[1]) : db
    return { output: formatOutput(reply), isError: Boolean(reply?.error), node: target.route.last, db: nextDb }
  } catch (error) {
    return { output: `(error) ${error.message}`, isError: true, db }
  }
}

// Survives a change of section. It is not stored, because a line can contain a password.
let savedEntries = []

function Prompt({ history, isBusy, onSubmit }) {
  const [line, setLine] = useState('')
  // How many lines the user has gone back in the history.
  const [back, setBack] = useState(0)
  const [[docs, error], setDocs] = useState([[]])
  const input = useRef()
  useEffect(() => {
    input.current.focus()
    fetchDocs().then(docs => setDocs([docs]), error => setDocs([[], error]))
  }, [])
  const choose = name => (setLine(`${name} `), input.current.focus())
  const onKeyDown = event => {
    const [first] = completions(docs, line)
    const step = { ArrowUp: 1, ArrowDown: -1 }[event.key]
    if (event.key === 'Tab' && !event.shiftKey && first) choose(first.name)
    // The keyboard shortcuts of the page work only outside of inputs.
    else if (event.key === 'Escape') input.current.blur()
    else if (step && back + step >= 0 && back + step <= history.length) {
      setBack(back + step)
      setLine(history[history.length - back - step] ?? '')
    } else return
    event.preventDefault()
  }
  const submit = event => {
    event.preventDefault()
    // A click on the button has taken the focus.
    input.current.focus()
    if (isBusy || !line.trim()) return
    onSubmit(line, docs)
    setLine('')
    setBack(0)
  }
  return html`
    <form class="prompt" onSubmit=${submit}>
      <input ref=${input} aria-label="Command" aria-describedby="hints" placeholder="Command, e.g. GET greeting" autocomplete="off" autocapitalize="off"
        spellcheck=${false} value=${line} onInput=${event => setLine(event.target.value)} onKeyDown=${onKeyDown} />
      <button disabled=${isBusy}>Run</button>
    </form>
    <div class="hints" id="hints" role="note" aria-label="Hints">
      ${error ? `Hints are not available: ${error.message}` : !line && 'Tab completes a command. The arrow keys recall earlier lines.'}
      <${Hints} docs=${docs} line=${line} onChoose=${choose} />
    </div>`
}

export function Console() {
  const [entries, setEntries] = useState(savedEntries)
  const [{ db, isBusy }, setSession] = useState({ db: 0 })
  const [chosen, setChosen] = useState(null)
  const [pending, setPending] = useState(null)
  const [hello, error] = useQuery(async () => fields(await run('HELLO')), 60_000)
  const isCluster = hello?.mode === 'cluster'
  const [nodes = []] = useQuery(async () => (isCluster ? fetchNodes() : []), 5000, [isCluster])
  const transcript = useRef()
  useEffect(() => transcript.current?.scrollTo(0, transcript.current.scrollHeight), [entries])
  if (!hello) return html`<${Loading} error=${error} />`

  // A chosen node stays chosen if it leaves the cluster, so that no command runs on another one.
  const node = chosen ?? nodes.find(({ isMyself }) => isMyself)
  const options = [...nodes, ...(node && !nodes.some(({ id }) => id === node.id) ? [node] : [])].sort((a, b) => a.address.localeCompare(b.address))
  const runLine = async (line, docs) => {
    setSession({ db, isBusy: true })
    const result = await execute(line, docs, { db, node, isCluster })
    savedEntries = [...savedEntries, { ...result, line, id: (savedEntries.at(-1)?.id ?? 0) + 1 }].slice(-ENTRIES_MAX)
    setEntries(savedEntries)
    setSession({ db: result.db })
  }
  const submit = (line, docs) => {
    const effect = destructiveEffect(line)
    if (effect) setPending({ line, docs, effect })
    else runLine(line, docs)
  }
  return html`
    <div class="bar">
      <h1>Console</h1>
      <p>database ${db}${isCluster && ' · Commands without keys run only on the selected node.'}</p>
      ${node &&
      html`<select aria-label="Node" value=${node.id} onChange=${event => setChosen(options.find(({ id }) => id === event.target.value))}>
        ${options.map(({ id, address, isPrimary }) => html`<option key=${id} value=${id}>${address} · ${isPrimary ? 'primary' : 'replica'}</option>`)}
      </select>`}
    </div>
    <${Card}>
      <${ErrorMessage} error=${error} />
      <ol class="transcript" ref=${transcript} role="log" aria-label="Transcript" tabindex="0">
        ${entries.map(
          ({ id, line, node, output, isError }) => html`
            <li key=${id}>
              <p><code>${line}</code>${node && html`<span class="chip">${node.address}</span>`}</p>
              <pre class=${isError ? 'error' : ''}>${output}</pre>
            </li>`,
        )}
      </ol>
      <${Prompt} history=${entries.map(({ line }) => line)} isBusy=${isBusy} onSubmit=${submit} />
    <//>
    ${pending &&
    html`<${Dialog}
      title=${`Run this command${node ? ` on ${node.address}` : ''}?`}
      text=${html`<code>${pending.line}</code> ${pending.effect}.`}
      button="Run"
      isDanger
      onConfirm=${() => void runLine(pending.line, pending.docs)}
      onClose=${() => setPending(null)}
    />`}`
}
