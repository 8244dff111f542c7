// What all sections share: numbers as people read them, tables, and small pieces of the page.

import { html, useEffect, useRef, useState } from './vendor/preact.js'

import { dashboardOf } from './server.js'

export { html, useEffect, useRef, useState }

const trim = (number, digits) => number.toFixed(digits).replace(/\.0+$/, '')

// 1234 → 1.23k: three digits that matter.
export function count(number) {
  if (!Number.isFinite(number)) return '–'
  const units = ['', 'k', 'M', 'G', 'T']
  let unit = 0
  while (Math.abs(number) >= 999.5 && unit < units.length - 1) ((number /= 1000), unit++)
  const digits =
    Math.abs(number) >= 99.95 || (unit === 0 && Number.isInteger(number)) ? 0 : Math.abs(number) >= 9.995 ? 1 : 2
  return trim(number, unit === 0 && Math.abs(number) >= 10 ? 0 : digits) + units[unit]
}

export function bytes(number) {
  if (!Number.isFinite(number)) return '–'
  const units = ['B', 'KB', 'MB', 'GB', 'TB']
  let unit = 0
  while (number >= 1023.5 && unit < units.length - 1) ((number /= 1024), unit++)
  return `${trim(number, unit === 0 || number >= 99.95 ? 0 : 1)} ${units[unit]}`
}

// From microseconds.
export function duration(us) {
  if (!Number.isFinite(us)) return '–'
  if (us < 1000) return `${trim(us, us < 10 ? 1 : 0)} µs`
  if (us < 1e6) return `${trim(us / 1000, us < 1e4 ? 2 : us < 1e5 ? 1 : 0)} ms`
  return `${trim(us / 1e6, us < 1e7 ? 2 : 1)} s`
}

// From seconds, in two units at most.
export function span(seconds) {
  if (seconds < 60) return `${Math.floor(seconds)} s`
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${Math.floor(seconds % 60)} s`
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`
  return `${Math.floor(seconds / 86400)} d ${Math.floor((seconds % 86400) / 3600)} h`
}

export const clock = (ms, withTenths = false) => {
  const time = new Date(ms).toLocaleTimeString('en-GB')
  return withTenths ? `${time}.${Math.floor((ms % 1000) / 100)}` : time
}

export const plural = (number, one, many = `${one}s`) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`

// Calls `work` now and every so often while the page is looked at; once more whenever `inputs` change.
export function useRepeated(work, millis, inputs = []) {
  const latest = useRef(work)
  latest.current = work
  useEffect(() => {
    let timer
    let isOver = false
    const turn = async () => {
      if (!document.hidden) await latest.current(() => isOver)
      if (!isOver) timer = setTimeout(turn, millis)
    }
    turn()
    return () => {
      isOver = true
      clearTimeout(timer)
    }
  }, inputs)
}

// What a command answers, asked for again and again: `[answer, error, again]`.
export function useAnswer(ask, millis, inputs = []) {
  const [state, setState] = useState({})
  const take = async isOver => {
    try {
      const answer = await ask()
      if (!isOver?.()) setState({ answer })
    } catch (error) {
      if (!isOver?.()) setState(old => ({ answer: old.answer, error }))
    }
  }
  useRepeated(take, millis, inputs)
  return [state.answer, state.error, () => take()]
}

// Why a part of the page has nothing to show. The rest of it works.
// `hash` is where it may be found on another node.
export function Trouble({ error, hash = location.hash }) {
  if (!error) return null
  const [, slot, address] = /^MOVED (\d+) (.+)/.exec(error.message) ?? []
  if (slot) {
    const link = dashboardOf(address)
    return html`<p class="empty" role="status">Slot ${slot} is on ${link ? html`<a href=${link + hash}>${address}</a>` : address}.</p>`
  }
  const isForbidden = /^NOPERM/.test(error.message) || error.status === 403
  return html`<p class="trouble" role="status">
    ${isForbidden ? 'Your user has no right to this: ' : ''}${error.message}
  </p>`
}

// Stands for a section until the server has answered.
export const Asking = ({ error }) =>
  error?.status ? html`<${Trouble} error=${error} />` : html`<p class="empty">Asking the server …</p>`

export const Card = ({ title, side, children, ...rest }) => html`
  <section class="card" ...${rest}>
    ${title && html`<header><h2>${title}</h2>${side}</header>`}
    ${children}
  </section>`

// Asks before it changes anything. `act` is called with what was typed, if there is something to type.
export function Dialog({ title, text, field, button, isDanger, act, onClose }) {
  const place = useRef()
  const [error, setError] = useState(null)
  useEffect(() => {
    place.current.showModal()
    place.current.querySelector('input, textarea')?.focus()
  }, [])
  const submit = async event => {
    event.preventDefault()
    try {
      await act(event.target.elements.value?.value)
      place.current.close()
    } catch (error) {
      setError(error)
    }
  }
  return html`
    <dialog ref=${place} onClose=${onClose} aria-label=${title}>
      <form onSubmit=${submit}>
        <h2>${title}</h2>
        <p>${text}</p>
        ${field}
        <${Trouble} error=${error} />
        <footer>
          <button type="button" onClick=${() => place.current.close()}>Leave it</button>
          <button class=${isDanger ? 'danger' : ''}>${button}</button>
        </footer>
      </form>
    </dialog>`
}

// One of a few: a row of buttons of which one is pressed.
export const Choice = ({ label, options, value, onChange }) => html`
  <div class="choice" role="group" aria-label=${label}>
    ${options.map(
      ([option, name]) => html`
        <button type="button" key=${option} aria-pressed=${option === value} onClick=${() => onChange(option)}>${name}</button>`,
    )}
  </div>`

// `columns`: {name, title, of (what it is sorted by), show, number}. A click on a title sorts; `limit` rows are shown.
export function Table({
  label,
  columns,
  rows,
  keyOf,
  sortedBy,
  limit = Infinity,
  onRow,
  isChosen,
  empty = 'Nothing yet.',
}) {
  const [sort, setSort] = useState({ by: sortedBy, down: true })
  const column = columns.find(column => column.name === sort.by)
  const sorted = column
    ? [...rows].sort((a, b) => {
        const [x, y] = [column.of(a), column.of(b)]
        const order = typeof x === 'string' ? x.localeCompare(y) : x - y
        return sort.down ? -order : order
      })
    : rows
  const turn = ({ name, number }) =>
    setSort(old => (old.by === name ? { by: name, down: !old.down } : { by: name, down: Boolean(number) }))
  return html`
    <div class="scroll" tabindex="0" role="region" aria-label=${label}>
      <table>
        <thead>
          <tr>
            ${columns.map(
              column => html`
                <th
                  key=${column.name}
                  scope="col"
                  class=${column.number ? 'number' : ''}
                  aria-sort=${sort.by === column.name ? (sort.down ? 'descending' : 'ascending') : null}
                >
                  ${
                    column.of
                      ? html`<button type="button" onClick=${() => turn(column)}>${column.title}</button>`
                      : column.title
                  }
                </th>`,
            )}
          </tr>
        </thead>
        <tbody>
          ${sorted.slice(0, limit).map(
            row => html`
              <tr key=${keyOf(row)} class=${isChosen?.(row) ? 'chosen' : ''}>
                ${columns.map(
                  (column, at) => html`
                    <td key=${column.name} class=${`${column.number ? 'number' : ''} ${column.wide ? 'wide' : ''}`}>
                      ${
                        at === 0 && onRow
                          ? html`<button type="button" class="link" aria-pressed=${Boolean(isChosen?.(row))} onClick=${() => onRow(row)}>
                            ${column.show(row)}
                          </button>`
                          : column.show(row)
                      }
                    </td>`,
                )}
              </tr>`,
          )}
        </tbody>
      </table>
      ${sorted.length === 0 && empty && html`<p class="empty">${empty}</p>`}
    </div>`
}
