// The Search section: the search indexes, and a query on one of them.

import { Card, Table, ErrorMessage, formatBytes, formatCount, html, plural, useLoaded, useQuery, useState } from './dom.js'
import { fields, run, runAll, text, throwIfError } from './server.js'

const PAGE_SIZE = 20

// A longer value, such as a vector, is cut.
const VALUE_LENGTH = 200

// Further fields share one column.
const FIELD_COLUMNS_MAX = 8

// A set is an array in RESP2.
const items = reply => reply?.set ?? reply ?? []

async function loadIndexes() {
  const names = items(await run('FT._LIST'))
  const replies = names.length ? await runAll(names.map(name => ['FT.INFO', name])) : []
  // An index can be dropped between the two requests.
  return replies.flatMap((reply, at) => {
    if (reply?.error?.startsWith('Unknown index')) return []
    const info = fields(throwIfError(reply))
    const errors = fields(info['Index Errors'])
    return {
      id: names[at],
      name: text(names[at]),
      documents: Number(info.num_docs),
      bytes: Number(info.total_index_memory_sz_mb) * 2 ** 20,
      progress: Number(info.percent_indexed),
      failures: Number(info.hash_indexing_failures),
      lastFailure: `${text(errors['last indexing error key'])}: ${text(errors['last indexing error'])}`,
      schema: info.attributes.map(fields).map(field => `${text(field.attribute)} ${field.type}`),
    }
  })
}

async function search(index, query) {
  const reply = await run('FT.SEARCH', index, query, 'LIMIT', 0, PAGE_SIZE, 'DIALECT', 2)
  if (Array.isArray(reply)) {
    const keys = reply.filter((_, at) => at % 2)
    return { total: reply[0], hits: keys.map((key, at) => ({ key: text(key), values: fields(reply[2 * at + 2]) })) }
  }
  const { total_results, results } = fields(reply)
  return { total: total_results, hits: results.map(fields).map(hit => ({ key: text(hit.id), values: fields(hit.extra_attributes) })) }
}

// Returns a column for each field, so that the values of all documents are aligned.
function fieldColumns(hits) {
  const shorten = value => (value.length > VALUE_LENGTH ? `${value.slice(0, VALUE_LENGTH)}…` : value)
  const column = (name, title, render) => ({ name, title, wide: true, render: ({ values }) => html`<code>${render(values)}</code>` })
  const names = [...new Set(hits.flatMap(({ values }) => Object.keys(values)))]
  const others = names.splice(FIELD_COLUMNS_MAX)
  const describeOthers = values =>
    others.filter(name => Object.hasOwn(values, name)).map(name => html`<b>${name}</b> ${shorten(text(values[name]))} `)
  return [
    ...names.map(name => column(`field:${name}`, name, values => Object.hasOwn(values, name) && shorten(text(values[name])))),
    ...(others.length ? [column('others', 'Other fields', describeOthers)] : []),
  ]
}

function Query({ index }) {
  const [query, setQuery] = useState({ text: '*' })
  const [page, error] = useLoaded(() => search(index.id, query.text), [index.name, query])
  const onSubmit = event => {
    event.preventDefault()
    setQuery({ text: event.target.elements.query.value.trim() || '*' })
  }
  const hits = (!error && page?.hits) || []
  return html`
    <${Card} title=${`Query ${index.name}`} side=${page && !error && plural(page.total, 'match', 'matches')}>
      <form class="bar" onSubmit=${onSubmit}>
        <input name="query" type="search" aria-label="Query" placeholder="@field:word" spellcheck="false" />
        <button type="submit">Search</button>
      </form>
      <${ErrorMessage} error=${error} />
      <${Table}
        label="Matching documents"
        rows=${hits}
        rowKey=${({ key }) => key}
        empty=${page && !error ? 'No document matches.' : null}
        columns=${[
          { name: 'key', title: 'Key', render: row => html`<code>${row.key}</code>` },
          ...fieldColumns(hits),
        ]}
      />
    <//>`
}

export function Search() {
  const [indexes, error] = useQuery(loadIndexes, 5000)
  const [chosen, setChosen] = useState(null)
  const index = indexes?.find(({ name }) => name === chosen) ?? indexes?.[0]
  return html`
    <div class="bar"><h1>Search</h1></div>
    <${Card}>
      <${ErrorMessage} error=${error} />
      <${Table}
        label="Search indexes"
        rows=${indexes ?? []}
        isSelected=${row => row === index}
        rowKey=${({ name }) => name}
        empty=${indexes && !error ? 'There is no search index. Create one with FT.CREATE.' : null}
        columns=${[
          {
            name: 'name',
            title: 'Index',
            sortKey: row => row.name,
            render: row => html`
              <button type="button" class="link" aria-pressed=${row === index} onClick=${() => setChosen(row.name)}>${row.name}</button>
              ${row.progress < 1 && html`<span class="chip">${Math.floor(100 * row.progress)}% built</span>`}`,
          },
          { name: 'documents', title: 'Documents', sortKey: row => row.documents, number: true, render: row => formatCount(row.documents) },
          { name: 'bytes', title: 'Memory', sortKey: row => row.bytes, number: true, render: row => formatBytes(row.bytes) },
          { name: 'schema', title: 'Fields', wide: true, render: row => html`<code>${row.schema.join(', ')}</code>` },
          {
            name: 'failures',
            title: 'Not indexed',
            sortKey: row => row.failures,
            render: row => (row.failures ? `${formatCount(row.failures)}, last ${row.lastFailure}` : '0'),
          },
        ]}
      />
    <//>
    ${index && html`<${Query} key=${index.name} index=${index} />`}`
}
