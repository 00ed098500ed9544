/**
 * Inspects the public interface of a build, apart from its types, and writes the result to `facts.json`. Run it in an
 * empty folder:
 *
 *   node probe.mjs <folder of a build> [url of PostgreSQL] [url of MySQL]
 *
 * The result looks like this:
 *
 *   { "flag --port of headrace start": { value: "needed", min: 0, max: 65535 }, … }
 *
 * This script must work with a release and with the current build, so it relies only on the package's entry points and its command line. It
 * calls the package as a user would, and intercepts the commands, routes and metrics that are registered with
 * commander, Fastify and prom-client.
 */
import { execFileSync } from 'node:child_process'
import { subscribe } from 'node:diagnostics_channel'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

const [folder, postgresUrl, mysqlUrl] = process.argv.slice(2)
const require = createRequire(join(folder, 'package.json'))
const urlOf = (name) => pathToFileURL(require.resolve(name)).href
const { defineApp, errorTable } = await import(urlOf('headrace'))
const { createServer, edgeTable, headrace, serve, serverTable } = await import(urlOf('headrace/server'))
const { fastify } = require('fastify')
const { Command } = require('commander')
const { Registry } = require('prom-client')
const main = join(folder, 'dist/cli/main.js')
const waitMsMax = 60_000
const facts = {}
process.env.XDG_STATE_HOME = join(process.cwd(), 'state')

writeFileSync(
  'app.mjs',
  `import { accept, command, defineApp, query } from '${urlOf('headrace')}'
   import { sqlite } from '${urlOf('headrace/sqlite')}'
   import { z } from '${pathToFileURL(join(folder, 'node_modules/zod/index.js'))}'
   const part = (store) => ({ input: z.object({ id: z.string() }), key: ({ id }) => id, databases: { store } })
   export const definition = (store = sqlite('store', { schema: 'create table if not exists note (id text primary key not null)' })) => ({
     name: 'probe',
     commands: [command('write', { ...part(store), run: async () => accept() })],
     queries: [query('read', { ...part(store), load: async () => ({}) })],
   })
   export default defineApp(definition())`,
)
const { definition } = await import(pathToFileURL('app.mjs').href)

async function refusalOf(attempt) {
  try {
    await attempt()
    return null
  } catch (error) {
    return error
  }
}

function boundsIn(refusal) {
  const [, min, max] = /whole number (?:from|of at least) (\d+)(?: to (\d+))?/.exec(refusal?.message ?? '') ?? []
  return { min: min && Number(min), max: max && Number(max) }
}

/** A flag that the help does not list is not public. */
const visibleOptionsOf = (command) => command.options.filter((option) => !option.hidden)

async function addCommand(command, path) {
  const words = command.registeredArguments
  const options = visibleOptionsOf(command)
  for (const name of [command.name(), ...command.aliases()]) {
    facts[`command ${[...path, name].join(' ')}`] = {
      argumentsMin: words.filter((word) => word.required).length,
      argumentsMax: words.some((word) => word.variadic) ? undefined : words.length,
      needs: options.filter((option) => option.mandatory && option.defaultValue === undefined).map((option) => option.long),
    }
  }
  const here = [...path, command.name()].join(' ')
  for (const [at, word] of words.entries())
    facts[`argument ${at + 1} of ${here}`] = { choices: word.argChoices, default: word.defaultValue }
  for (const option of options) {
    facts[`flag ${option.long} of ${here}`] = {
      value: option.required ? 'needed' : option.optional ? 'optional' : 'none',
      short: option.short,
      variable: option.envVar,
      choices: option.argChoices,
      default: option.defaultValue === undefined ? undefined : String(option.defaultValue).replace(folder, '<package>'),
      ...boundsIn(await refusalOf(() => option.parseArg?.('-1'))),
    }
  }
  for (const each of command.commands) await addCommand(each, [...path, command.name()])
}

/**
 * Records the numeric options of the app, the server and the plugin. Every numeric option has a flag of
 * `headrace start`, so the flags supply the option names to test.
 */
async function addOptions(names) {
  const app = defineApp(definition())
  const takers = {
    app: [(options) => defineApp({ ...definition(), ...options }), (name) => app.definition.options[name]],
    server: [
      (options) => createServer(app, { logLevel: 'silent', ...options }).close(),
      (name) => (edgeTable[name] ?? serverTable[name])?.default,
    ],
    plugin: [
      async (options) => {
        const server = fastify().register(headrace, { app, ...options })
        await server.ready()
        await server.close()
      },
      (name) => edgeTable[name]?.default,
    ],
  }
  for (const [owner, [take, defaultOf]] of Object.entries(takers)) {
    for (const name of names) {
      const refusal = await refusalOf(() => take({ [name]: -1 }))
      if (refusal?.code === 'option-unknown') continue
      const variable = `HEADRACE_${name.replace(/[A-Z]/g, '_$&').toUpperCase()}`
      process.env[variable] = '-1'
      const isRead = (await refusalOf(() => take({}))) !== null
      delete process.env[variable]
      facts[`option ${name} of the ${owner}`] = { default: defaultOf(name), ...boundsIn(refusal), variable: isRead ? variable : undefined }
    }
  }
}

/**
 * Records the environment variables that appear literally in the built code, in addition to the variables that are
 * derived from option names.
 */
function addVariables() {
  for (const file of readdirSync(join(folder, 'dist'), { recursive: true }).filter((name) => name.endsWith('.js'))) {
    const code = readFileSync(join(folder, 'dist', file), 'utf8')
    for (const [, name] of code.matchAll(/(?:'|env\.)(HEADRACE_[A-Z_]+)\b/g)) facts[`variable ${name}`] = {}
  }
}

/** The label under which the routes of newly created Fastify servers are recorded. While this is null, no routes are recorded. */
let routesOf = null
let lastServer = null
subscribe('fastify.initialization', ({ fastify: server }) => {
  const owner = routesOf
  if (owner === null) return
  lastServer = server
  // Skip routes with a list of methods. Such a route exists only to refuse the HTTP methods that its path does not support.
  server.addHook('onRoute', ({ method, url }) => {
    if (typeof method === 'string') facts[`route ${method} ${url.replace(/:\w+/g, '{}')} of ${owner}`] = {}
  })
})

async function addPlugin() {
  const app = defineApp({ ...definition(), dataDir: 'plugin' })
  routesOf = 'the plugin'
  for (const more of [{}, { operations: { port: 0 } }]) {
    const server = fastify().register(headrace, { app, prefix: '/prefix', ...more })
    await server.ready()
    await server.close()
  }
  routesOf = null
}

async function addMetrics() {
  const labels = new Map()
  const { registerMetric } = Registry.prototype
  Registry.prototype.registerMetric = function (metric) {
    // Keep only the first registration. A scrape registers each metric again, without label names, to sum the values of all processes.
    if (!labels.has(metric.name)) labels.set(metric.name, metric.labelNames)
    return registerMetric.call(this, metric)
  }
  const server = await serve(defineApp({ ...definition(), dataDir: 'served' }), { port: 0, logLevel: 'silent' })
  const text = await (await sendRequest(server.url, 'GET /metrics')).text()
  for (const [, name, help, type] of text.matchAll(/^# HELP (headrace_\w+) (.*)\n# TYPE \1 (\w+)/gm))
    if (!help.startsWith('Deprecated')) facts[`metric ${name}`] = { type, labels: labels.get(name) }
  await server.close()
}

function sendRequest(url, request) {
  const [method, path] = request.split(' ')
  const command = { headers: { 'content-type': 'application/json', 'idempotency-key': 'first' }, body: '{"id":"a"}' }
  // The node has written the key of its admin routes to this file.
  const keyFile = join(process.env.XDG_STATE_HOME, 'headrace', `admin-${new URL(url).port}.key`)
  const headers = path.startsWith('/admin/') ? { authorization: `Bearer ${readFileSync(keyFile, 'utf8').trim()}` } : {}
  return fetch(url + path, { method, ...(method === 'POST' ? command : { headers }), signal: AbortSignal.timeout(waitMsMax) })
}

/** Records the routes of `headrace start`, the parameters in its OpenAPI document, and the fields of its responses. */
async function addNode(start) {
  routesOf = 'headrace start'
  void start(['start', 'app.mjs', '--port', '0', '--data', 'started', '--log-level', 'error'])
  const urlNow = () => `http://127.0.0.1:${lastServer.server.address().port}`
  const deadline = Date.now() + waitMsMax
  while (
    (await refusalOf(async () => (await sendRequest(urlNow(), 'GET /readyz')).ok || Promise.reject(new Error('not ready')))) !== null
  ) {
    if (Date.now() > deadline) throw new Error('headrace start did not become ready.')
    await new Promise((resolve) => setTimeout(resolve, 50))
  }
  const url = urlNow()
  const getPaths = [
    '/outcomes/write/first',
    '/outcomes/write/none',
    '/',
    '/livez',
    '/readyz',
    '/admin/status',
    '/admin/dead-letters',
    '/admin/blocked-keys',
  ]
  for (const request of ['POST /commands/write', ...getPaths.map((path) => `GET ${path}`)]) {
    const response = await sendRequest(url, request)
    facts[`answer ${request}`] = { status: response.status, fields: fieldsOf(await response.json()) }
  }
  const { paths, components } = await (await sendRequest(url, 'GET /openapi.json')).json()
  for (const [path, methods] of Object.entries(paths)) {
    for (const [method, { parameters = [] }] of Object.entries(methods)) {
      for (const each of parameters) {
        const { name, in: where, required = false } = each.$ref === undefined ? each : components.parameters[each.$ref.split('/').at(-1)]
        if (where !== 'path') facts[`${where} ${name} of ${method.toUpperCase()} ${path}`] = { needs: required ? ['a value'] : [] }
      }
    }
  }
}

const fieldsOf = (value) =>
  typeof value !== 'object' || value === null || Array.isArray(value)
    ? []
    : Object.entries(value).flatMap(([name, inner]) => [name, ...fieldsOf(inner).map((field) => `${name}.${field}`)])

function addColumns(engine, rows) {
  for (const { table, name } of rows.filter((row) => row.table.startsWith('headrace_'))) {
    facts[`table ${table} in ${engine}`] ??= { columns: [] }
    facts[`table ${table} in ${engine}`].columns.push(name)
  }
}

function addSqliteTables() {
  const { DatabaseSync } = require('node:sqlite')
  const file = new DatabaseSync('served/store.sqlite')
  const columns = `select t.name as "table", c.name from sqlite_schema t, pragma_table_info(t.name) c where t.type = 'table' order by c.cid`
  addColumns('SQLite', file.prepare(columns).all())
  file.close()
}

/** Migrates the database, starts and stops an app on it, and then records the columns of Headrace's tables. */
async function addServerTables(engine, entry, url, columnsIn) {
  writeFileSync(
    `${entry}.mjs`,
    `import { defineApp } from '${urlOf('headrace')}'
     import { ${entry} } from '${urlOf(`headrace/${entry}`)}'
     import { definition } from './app.mjs'
     export default defineApp({ ...definition(${entry}('store', { url: '${url}' })), dataDir: '${entry}' })`,
  )
  execFileSync(process.execPath, [main, 'migrate', `${entry}.mjs`], { timeout: waitMsMax })
  const { default: app } = await import(pathToFileURL(`${entry}.mjs`).href)
  await app.start()
  await app.stop()
  const select = 'select table_name as "table", column_name as name from information_schema.columns where table_schema'
  addColumns(engine, await columnsIn((schema) => `${select} = ${schema} order by ordinal_position`))
}

if (postgresUrl === undefined) {
  let program
  const { parseAsync } = Command.prototype
  Command.prototype.parseAsync = async function () {
    program = this
  }
  await import(pathToFileURL(main).href)
  await addCommand(program, [])
  const start = program.commands.find((command) => command.name() === 'start')
  const numericFlags = visibleOptionsOf(start).filter((option) => option.flags.endsWith('<n>'))
  await addOptions(numericFlags.map((option) => option.attributeName()))
  for (const [code, { status, retryable }] of Object.entries(errorTable)) facts[`error ${code}`] = { status, retryable }
  addVariables()
  await addPlugin()
  await addMetrics()
  addSqliteTables()
  await addNode((words) => parseAsync.call(program, words, { from: 'user' }))
} else {
  await addServerTables('PostgreSQL', 'postgres', postgresUrl, async (sql) => {
    const client = new (require('pg').Client)(postgresUrl)
    await client.connect()
    return (await client.query(sql("any(array[current_schema(), 'headrace'])")).finally(() => client.end())).rows
  })
  await addServerTables('MySQL', 'mysql', mysqlUrl, async (sql) => {
    const connection = await require('mysql2/promise').createConnection(mysqlUrl)
    return (await connection.query(sql('database()')).finally(() => connection.end()))[0]
  })
}
writeFileSync('facts.json', JSON.stringify(facts))
// Send SIGTERM to this process, so that the node shuts down normally and stops its child processes.
if (postgresUrl === undefined) process.kill(process.pid, 'SIGTERM')
