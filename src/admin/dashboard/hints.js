// Completions and the syntax of commands for the console, from COMMAND DOCS.

import { html } from './dom.js'
import { fields, run } from './server.js'

const COMPLETIONS_MAX = 8

// Formats an argument as the command reference does, e.g. `[EX seconds | KEEPTTL]`.
function formatArgument(reply) {
  const { name, display_text: display = name, type, token, flags = [], arguments: parts } = fields(reply)
  const isOptional = flags.includes('optional')
  const isMultiple = flags.includes('multiple')
  let value = parts ? parts.map(formatArgument).join(type === 'oneof' ? ' | ' : ' ') : type === 'pure-token' ? '' : display
  if (type === 'oneof' && (token || isMultiple || !isOptional)) value = `<${value}>`
  const once = [token, value].filter(Boolean).join(' ')
  const all = isMultiple ? `${once} [${flags.includes('multiple_token') || !value ? once : value} ...]` : once
  return isOptional ? `[${all}]` : all
}

// Returns `true` if the first of `args` is always a key.
function startsWithKey(args) {
  const { type, token, flags = [], arguments: parts } = fields(args[0])
  if (token || flags.includes('optional')) return false
  return type === 'key' || (type === 'block' && startsWithKey(parts))
}

const flatten = reply =>
  (reply?.map ?? []).flatMap(([name, entry]) => {
    const { summary, arguments: args = [], subcommands } = fields(entry)
    const command = { name: name.replace('|', ' ').toUpperCase(), summary, syntax: args.map(formatArgument).join(' ') }
    return [{ ...command, startsWithKey: startsWithKey(args) }, ...flatten(subcommands)]
  })

// Returns all commands and subcommands as `{name, syntax, summary, startsWithKey}`, sorted by name.
export const fetchDocs = async () => flatten(await run('COMMAND', 'DOCS')).sort((a, b) => (a.name < b.name ? -1 : 1))

const normalize = line => line.trimStart().replace(/\s+/g, ' ').toUpperCase()

// Returns the commands whose name starts with `line`. Subcommands are listed after the space.
export function completions(docs, line) {
  const typed = normalize(line)
  return typed ? docs.filter(({ name }) => name.startsWith(typed) && !name.includes(' ', typed.length)) : []
}

function findCommand(docs, line) {
  const typed = normalize(line)
  return docs.findLast(({ name }) => `${typed} `.startsWith(`${name} `))
}

// Returns the key of a command if it directly follows the name of the command.
export function leadingKey(docs, args) {
  const command = findCommand(docs, args.slice(0, 2).join(' '))
  return command?.startsWithKey ? args[command.name.split(' ').length] : undefined
}

export function Hints({ docs, line, onChoose }) {
  const command = findCommand(docs, line)
  const others = completions(docs, line).filter(other => other !== command)
  return html`
    ${command && html`<p><code><b>${command.name}</b> ${command.syntax}</code></p><p>${command.summary}</p>`}
    <ul>
      ${others.slice(0, COMPLETIONS_MAX).map(
        ({ name, summary }) => html`<li key=${name}><button type="button" class="link" onClick=${() => onChoose(name)}><code>${name}</code></button>${summary}</li>`,
      )}
      ${others.length > COMPLETIONS_MAX && html`<li>and ${others.length - COMPLETIONS_MAX} more</li>`}
    </ul>`
}
