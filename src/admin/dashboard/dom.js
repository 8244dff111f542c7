// Shared by all sections: number formatting, polling hooks, tables and small components.

import { html, useEffect, useRef, useState } from './vendor/preact.js'

export { html, useEffect, useRef, useState }

const trim = (number, digits) => number.toFixed(digits).replace(/\.0+$/, '')

// Formats a number with three significant digits: 1234 → 1.23k.
export function formatCount(number) {
  if (!Number.isFinite(number)) return '–'
  const units = ['', 'k', 'M', 'G', 'T']
  let unit = 0
  while (Math.abs(number) >= 999.5 && unit < units.length - 1) ((number /= 1000), unit++)
  const digits =
    Math.abs(number) >= 99.95 || (unit === 0 && Number.isInteger(number)) ? 0 : Math.abs(number) >= 9.995 ? 1 : 2
  return trim(number, unit === 0 && Math.abs(number) >= 10 ? 0 : digits) + units[unit]
}

export function formatBytes(number) {
  if (!Number.isFinite(number)) return '–'
  const units = ['B', 'KB', 'MB', 'GB', 'TB']
  let unit = 0
  while (number >= 1023.5 && unit < units.length - 1) ((number /= 1024), unit++)
  return `${trim(number, unit === 0 || number >= 99.95 ? 0 : 1)} ${units[unit]}`
}

// Formats a duration given in microseconds.
export function formatMicros(us) {
  if (!Number.isFinite(us)) return '–'
  if (us < 1000) return `${trim(us, us < 10 ? 1 : 0)} µs`
  if (us < 1e6) return `${trim(us / 1000, us < 1e4 ? 2 : us < 1e5 ? 1 : 0)} ms`
  return `${trim(us / 1e6, us < 1e7 ? 2 : 1)} s`
}

// Formats a duration given in seconds, using at most two units.
export function formatSeconds(seconds) {
  if (seconds < 60) return `${Math.floor(seconds)} s`
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${Math.floor(seconds % 60)} s`
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`
  return `${Math.floor(seconds / 86400)} d ${Math.floor((seconds % 86400) / 3600)} h`
}

export const formatTime = (ms, withTenths = false) => {
  const time = new Date(ms).toLocaleTimeString('en-GB')
  return withTenths ? `${time}.${Math.floor((ms % 1000) / 100)}` : time
}

export const plural = (number, singular, pluralForm = `${singular}s`) => `${number.toLocaleString('en')} ${number === 1 ? singular : pluralForm}`

// Calls `work` immediately and then every `millis` while the page is visible. Restarts whenever
// `inputs` change.
export function usePolling(work, millis, inputs = []) {
  const latest = useRef(work)
  latest.current = work
  useEffect(() => {
    let timer
    let isCancelled = false
    const poll = async () => {
      if (!document.hidden) await latest.current(() => isCancelled)
      if (!isCancelled) timer = setTimeout(poll, millis)
    }
    poll()
    return () => {
      isCancelled = true
      clearTimeout(timer)
    }
  }, inputs)
}

// Polls `query` and returns `[result, error, refresh]`.
export function useQuery(query, millis, inputs = []) {
  const [state, setState] = useState({})
  const load = async isCancelled => {
    try {
      const result = await query()
      if (!isCancelled?.()) setState({ result })
    } catch (error) {
      if (!isCancelled?.()) setState(old => ({ result: old.result, error }))
    }
  }
  usePolling(load, millis, inputs)
  return [state.result, state.error, () => load()]
}

// Returns `[result, error]` of `load`, which runs whenever `inputs` change.
export function useLoaded(load, inputs) {
  const [state, setState] = useState([])
  useEffect(() => {
    let isCancelled = false
    load()
      .then(result => !isCancelled && setState([result]))
      .catch(error => !isCancelled && setState([null, error]))
    return () => (isCancelled = true)
  }, inputs)
  return state
}

// Shows why a part of the page has no data.
export function ErrorMessage({ error }) {
  if (!error) return null
  const isForbidden = /^NOPERM/.test(error.message) || error.status === 403
  return html`<p class="error" role="status">
    ${isForbidden ? 'Permission denied: ' : ''}${error.message}
  </p>`
}

// Placeholder for a section until the server has responded.
export const Loading = ({ error }) =>
  error?.status ? html`<${ErrorMessage} error=${error} />` : html`<p class="empty">Loading…</p>`

export const Card = ({ title, side, children, ...rest }) => html`
  <section class="card" ...${rest}>
    ${title && html`<header><h2>${title}</h2>${side}</header>`}
    ${children}
  </section>`

// A confirmation dialog. `onConfirm` receives the value of the input named `value`, if `field` has
// one. The dialog stays open if it throws.
export function Dialog({ title, text, field, button, isDanger, onConfirm, onClose }) {
  const dialog = useRef()
  const [error, setError] = useState(null)
  const [isBusy, setIsBusy] = useState(false)
  useEffect(() => {
    dialog.current.showModal()
    dialog.current.querySelector('input, textarea')?.focus()
  }, [])
  const submit = async event => {
    event.preventDefault()
    setIsBusy(true)
    try {
      await onConfirm(event.target.elements.value?.value)
      dialog.current?.close()
    } catch (error) {
      setError(error)
    }
    setIsBusy(false)
  }
  return html`
    <dialog ref=${dialog} onClose=${onClose} aria-label=${title}>
      <form onSubmit=${submit}>
        <h2>${title}</h2>
        <p>${text}</p>
        ${field}
        <${ErrorMessage} error=${error} />
        <footer>
          <button type="button" onClick=${() => dialog.current.close()}>Cancel</button>
          <button disabled=${isBusy} class=${isDanger ? 'danger' : ''}>${button}</button>
        </footer>
      </form>
    </dialog>`
}

// A row of toggle buttons of which exactly one is selected.
export const ToggleGroup = ({ label, options, value, onChange }) => html`
  <div class="choice" role="group" aria-label=${label}>
    ${options.map(
      ([option, name]) => html`
        <button type="button" key=${option} aria-pressed=${option === value} onClick=${() => onChange(option)}>${name}</button>`,
    )}
  </div>`

// A sortable table that shows at most `limit` rows. Each of `columns` is {name, title, sortKey,
// render, number, wide}. Clicking the title of a column with a `sortKey` sorts by it.
export function Table({
  label,
  columns,
  rows,
  rowKey,
  sortedBy,
  limit = Infinity,
  onRowClick,
  isSelected,
  empty = 'No data yet.',
}) {
  const [sort, setSort] = useState({ by: sortedBy, isDescending: true })
  const column = columns.find(column => column.name === sort.by)
  const sorted = column
    ? [...rows].sort((a, b) => {
        const [x, y] = [column.sortKey(a), column.sortKey(b)]
        const order = typeof x === 'string' ? x.localeCompare(y) : x - y
        return sort.isDescending ? -order : order
      })
    : rows
  const toggleSort = ({ name, number }) =>
    setSort(old => (old.by === name ? { by: name, isDescending: !old.isDescending } : { by: name, isDescending: Boolean(number) }))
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
                  aria-sort=${sort.by === column.name ? (sort.isDescending ? 'descending' : 'ascending') : null}
                >
                  ${
                    column.sortKey
                      ? html`<button type="button" onClick=${() => toggleSort(column)}>${column.title}</button>`
                      : column.title
                  }
                </th>`,
            )}
          </tr>
        </thead>
        <tbody>
          ${sorted.slice(0, limit).map(
            row => html`
              <tr key=${rowKey(row)} class=${isSelected?.(row) ? 'selected' : ''}>
                ${columns.map(
                  (column, at) => html`
                    <td key=${column.name} class=${`${column.number ? 'number' : ''} ${column.wide ? 'wide' : ''}`}>
                      ${
                        at === 0 && onRowClick
                          ? html`<button type="button" class="link" aria-pressed=${Boolean(isSelected?.(row))} onClick=${() => onRowClick(row)}>
                            ${column.render(row)}
                          </button>`
                          : column.render(row)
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
