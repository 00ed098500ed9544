/**
 * Tests `headrace dlq redrive --all`, and how `dlq ls` groups dead letters by error. Covers a home on SQLite and on
 * PostgreSQL, and failures during the redrive.
 */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { describe, expect, it } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { redriveAll } from '../../src/tools/cli/dlq/redrive-all.ts'
import type { Terminal } from '../../src/tools/cli/shell/terminal.ts'
import { serve } from '../../src/edge/index.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { partsOf } from '../process/processes.ts'
import { afterTest, type NotesOptions, createNotesApp, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { get, headrace, onlyDocument, spawnHeadrace, startNode } from './headrace.ts'

const token = 'a-token-that-is-long-enough'
const environment = { HEADRACE_ADMIN_TOKEN: token }
const missing = serverMissing('postgres')

/** Decides whether the proxy delivers or drops the node's response to the `nth` redrive request. */
type Interceptor = (nth: number) => Promise<'answered' | 'lost'> | 'answered' | 'lost'

/**
 * Starts a proxy in front of a node, and returns the proxy's URL. The first redrive requests are
 * refused with the HTTP statuses in `refusals`.
 */
async function startProxy(url: string, intercept: Interceptor, refusals: number[] = []): Promise<string> {
  let steps = 0
  const pass = async (request: IncomingMessage, response: ServerResponse): Promise<void> => {
    const isStep = request.url === '/admin/dead-letters/redrive'
    const body = await text(request)
    if (isStep && refusals.length > 0) return void response.writeHead(refusals.shift() as number).end('{}')
    const upstream = await fetchAdmin(url + request.url, { method: request.method as 'POST', token, body: isStep ? body : undefined })
    const upstreamBody = await upstream.text()
    if (isStep && (await intercept(++steps)) === 'lost') response.destroy()
    else response.writeHead(upstream.status).end(upstreamBody)
  }
  const server = createServer((request, response) => void pass(request, response).catch(() => response.destroy())).listen(0, '127.0.0.1')
  afterTest(() => server.close().closeAllConnections())
  await once(server, 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

const upTo = (length: number): number[] => Array.from({ length }, (_, value) => value)

/**
 * Serves an app in this process, and creates `deadLetterCount` dead letters on three keys. Even values are sent as
 * 'note.run', and odd values as 'note.batch'.
 */
async function served(deadLetterCount: number, options: NotesOptions = {}) {
  const state = { fails: (_value: number): boolean => true, tries: [] as number[] }
  const does = ({ value }: { value: number }) => (state.tries.push(value) > 0 && state.fails(value) ? 'throw' : 'accept')
  const n = createNotesApp({ retries: 0, does, ...options })
  const server = await serve(n.app, { port: 0, logLevel: 'silent', operations: { port: 0, token } })
  afterTest(() => server.close())
  const send = (value: number) => n.app.submit(value % 2 === 0 ? n.run : n.batch, { key: `k${value % 3}`, value } as never)
  await Promise.all(upTo(deadLetterCount).map(send))
  state.fails = () => false
  state.tries = []
  const url = server.operationsUrl as string
  /** Asserts that each value was applied exactly once, and that the values of each key were applied in order. */
  const applied = async (values: readonly number[]): Promise<void> => {
    await expect.poll(async () => (await n.app.status()).counts.waiting).toBe(0)
    const byKey = (all: readonly number[]): number[] => all.toSorted((a, b) => (a % 3) - (b % 3))
    expect(byKey(n.effects().map(({ value }) => value))).toEqual(byKey(values))
  }
  return { n, state, url, send, applied, dlq: (...words: string[]) => headrace(['dlq', ...words, '--url', url], { environment }) }
}

/** Runs `redriveAll` in this process. Returns its exit code or error message, its counts, and its output. */
async function run(url: string, filter = {}, stalledMsMax = 60_000) {
  const output: string[] = []
  let tally: Record<string, number> = {}
  const print = (line = ''): void => void output.push(line)
  const terminal = { print, note: print, style: (_: string, line: string) => line, printJson: (value: typeof tally) => (tally = value) }
  const { signal } = new AbortController()
  const end = await redriveAll(terminal as unknown as Terminal, { url, adminToken: token }, filter, { signal, stalledMsMax }).catch(
    (error: Error) => error.message,
  )
  return { end, tally, said: output.join('\n') }
}

describe('headrace dlq ls', () => {
  it('groups dead letters by error, and keeps the summary out of the table and the JSON lines', async () => {
    const { dlq, n } = await served(120)
    await n.app.submit(n.batch, { key: 'k', value: 0.5 })
    const [piped, each, groups, json] = await Promise.all([
      dlq('ls'),
      dlq('ls', '--each', '--error', 'not whole'),
      dlq('ls', '--by-error', '--json'),
      dlq('ls', '--json'),
    ])
    expect(piped.stdout.match(/^ +\d+ +note\./gm)).toHaveLength(100)
    // The summary covers only the 100 listed dead letters, so it has no group for the last dead letter.
    expect([piped.stdout, piped.stderr].map((text) => text.match(/^\d+×.*\n.*/gm))).toEqual([
      null,
      ['100× handler-failed in note.run, note.batch\n  > note # is poisoned'],
    ])
    expect(piped.stderr).toContain('dlq ls --by-error')
    expect([each.stdout.match(/^ +\d+ +note\./gm)?.length, each.stderr]).toEqual([1, ''])
    expect(JSON.parse(groups.stdout.split('\n')[0] ?? '')).toMatchObject({ count: 120, commands: { 'note.run': 60, 'note.batch': 60 } })
    expect(json.stdout.match(/^\{.*"position".*\}$/gm)).toHaveLength(100)
  })

  it('repeats its filter in the suggested commands, and suggests a next page only if there is one', async () => {
    const { dlq } = await served(4)
    const [cut, whole, groups] = await Promise.all(
      [['--limit', '1'], ['--limit', '2'], ['--by-error']].map((words) => dlq('ls', '--command', 'note.run', ...words)),
    )
    expect(cut?.stdout).toContain('Continue with --command note.run --after 1.')
    expect(whole?.stdout).toMatch(/\n\n2 dead letters\. headrace dlq show <position> shows the details\.\n$/)
    expect(groups?.stdout).toContain('redrive --all --command note.run\n')
  })

  it('can request pages that are limited to a number of bytes', async () => {
    const { url } = await served(3)
    const response = await fetchAdmin(`${url}/admin/dead-letters?bytes=1`, { method: 'GET', token })
    expect(await response.json()).toMatchObject({ deadLetters: [{ position: 1 }], more: true })
  })
})

describe('headrace dlq redrive --all', () => {
  it('redrives the dead letters that match its filters, and reports no matches and invalid filters', async () => {
    const { dlq, applied } = await served(40)
    const refused = [['--command', 'note.run'], ['--all', '7'], ['--all', '--error', ''], ['--all', '--events'], []]
    const [none, ...usages] = await Promise.all([['--all', '--error', 'x y'], ...refused].map((words) => dlq('redrive', ...words)))
    expect(none).toMatchObject({ code: 1, stdout: expect.stringContaining("No dead letter matches --error 'x y'") })
    expect(usages.map(({ code }) => code)).toEqual(refused.map(() => 2))
    const done = await dlq('redrive', '--all', '--command', 'note.run', '--error', 'note # is', '--json')
    expect([done.code, onlyDocument(done)]).toEqual([0, { matched: 20, redriven: 20, dropped: 0, gone: 0, unknown: 0, left: 0 }])
    await applied(upTo(20).map((half) => half * 2))
  })

  it('retries each dead letter once, even if all fail again, two runs overlap, and responses are lost', async () => {
    const { n, state, url } = await served(60)
    state.fails = () => true
    const losing = await startProxy(url, (nth) => (nth % 2 === 1 ? 'lost' : 'answered'))
    const { redriveMany } = n.app.link.operations
    // Make sure that both runs have listed the dead letters before either run redrives any.
    const met = Promise.withResolvers<void>()
    let steps = 0
    Object.assign(n.app.link.operations, {
      redriveMany: async (deadLetters: never) => {
        if (++steps === 2) met.resolve()
        await met.promise
        return redriveMany(deadLetters)
      },
    })
    const runs = await Promise.all([url, losing].map((target) => run(target, { command: 'note.run' })))
    expect(runs).toMatchObject(Array(2).fill({ end: 0, tally: { matched: 30, left: 0, unknown: 0 } }))
    await expect.poll(async () => (await n.app.status()).counts.dead).toBe(60)
    expect(state.tries.toSorted((a, b) => a - b)).toEqual(upTo(30).map((half) => half * 2))
  })

  it('preserves the order within each key under small limits, and causes no new command to be refused', async () => {
    const { url, send, n } = await served(150, { waitingCommandsMax: 200, keyParkedMax: 6, batchCommandsMax: 16 })
    let isOver = false
    const running = run(url).finally(() => (isOver = true))
    for (let live = 1_000; !isOver; live++) expect(await send(live)).toMatchObject({ status: 'committed' })
    expect(await running).toMatchObject({ end: 0, tally: { redriven: 150 } })
    await expect.poll(async () => (await n.app.status()).counts.waiting).toBe(0)
    const values = n.effects().map(({ value }) => value)
    for (const key of upTo(3))
      expect(values.filter((value) => value < 1_000 && value % 3 === key)).toEqual(upTo(50).map((third) => third * 3 + key))
  })

  it('unblocks a key whose parked commands fill home, even if its first dead letters are not the blocking ones', async () => {
    const before = await served(4)
    await before.n.app.stop()
    const { n, url, state, send, applied } = await served(0, { dataDir: before.n.dataDir, onDeadLetter: 'block', waitingCommandsMax: 2 })
    state.fails = (value) => value === 6
    await send(6)
    for (const value of [9, 12]) await n.app.enqueue(n.run, { key: 'k0', value })
    state.fails = () => false
    expect(await run(url, {}, 5_000)).toMatchObject({ end: 0, tally: { redriven: 5 } })
    await applied([0, 1, 2, 3, 6, 9, 12])
  })

  it('retries if a balancer has no node, and does not count a refused request as having an unknown result', async () => {
    const { url } = await served(2)
    expect(await run(await startProxy(url, () => 'answered', [503, 502]))).toMatchObject({ end: 0, tally: { redriven: 2 } })
    const other = await served(2)
    expect((await run(await startProxy(other.url, () => 'answered', [403]))).tally).toMatchObject({ unknown: 0, left: 2 })
  })

  it('gives up if the owner has no capacity, and reports the reason and the number of dead letters left', async () => {
    const { url, send } = await served(4, { outcomesMax: 1_000 })
    await Promise.all(upTo(996).map((half) => send(half * 2 + 1)))
    expect(await run(url, {}, 50)).toMatchObject({ end: expect.stringContaining('outcomesMax is 1000'), tally: { redriven: 0, left: 4 } })
  })

  it('reports its progress on Ctrl-C, and the next run redrives the rest', async () => {
    const { n, url, applied } = await served(100)
    const proxyUrl = await startProxy(url, (nth) => {
      if (nth === 2) running.child.kill('SIGINT')
      return nth < 2 ? 'answered' : 'lost'
    })
    const running = spawnHeadrace(['dlq', 'redrive', '--all', '--url', proxyUrl], { environment })
    const { code, stdout } = await running.ended
    const [, queued, unknown, left] = /^(\d+) of 100 .*\n(\d+) got no response.*\n(\d+) left.*\nRun the command again/.exec(stdout) ?? []
    expect([code, queued, Number(unknown) + Number(left)]).toEqual([130, '8', 92])
    expect((await n.app.status()).counts.dead).toBe(Number(left))
    expect(await run(url)).toMatchObject({ end: 0, tally: { redriven: Number(left) } })
    await applied(upTo(100))
  })

  it('refuses a redrive request whose body is not an ordered list of dead letters', async () => {
    const { url } = await served(0)
    const codeOf = async (body?: string) =>
      ((await (await fetchAdmin(`${url}/admin/dead-letters/redrive`, { method: 'POST', token, body })).json()) as { code: string }).code
    const unordered = JSON.stringify({ letters: [2, 1].map((position) => ({ position, diedAt: 1 })) })
    expect(await Promise.all([undefined, '{', 'null', '{"letters":[{"position":1}]}', unordered].map(codeOf))).toEqual([
      'body-missing',
      'body-not-json',
      ...Array(3).fill('parameter-invalid'),
    ])
  })

  const app = `
    import { existsSync } from 'node:fs'
    import { accept, command, defineApp, query } from 'headrace'
    import { postgres } from 'headrace/postgres'
    import { sqlite } from 'headrace/sqlite'
    const any = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
    const url = process.env.LOG_URL
    const schema = \`create table if not exists log (n \${url ? 'serial' : 'integer'} primary key, value integer not null)\`
    const log = url ? postgres('log', { url, schema }) : sqlite('log', { schema })
    const write = command('write', {
      input: any, key: (value) => 'k' + (value % 3), databases: { log }, retries: 0,
      load: async () => existsSync(process.env.SWITCH),
      decide(isOn) {
        if (!isOn) throw new Error('not yet')
        return accept()
      },
      save: (_, accepted, { log }) => log.insertMany('log', accepted.map(({ input }) => ({ value: input }))),
    })
    const all = query('all', { input: any, databases: { log }, load: async (_, { log }) => (await log.sql\`select value from log order by value % 3, n\`).map((row) => row.value) })
    export default defineApp({ name: 'log', commands: [write], queries: [all] })`

  for (const home of ['SQLite', 'PostgreSQL']) {
    const skipped = home === 'PostgreSQL' ? missing : null
    it.skipIf(skipped !== null)(`survives a kill of the owner on ${home}${skipped === null ? '' : ` (skipped: ${skipped})`}`, async () => {
      const folder = temporaryFolder()
      const file = join(folder, 'app.mjs')
      writeFileSync(file, app)
      const own = { ...environment, SWITCH: join(folder, 'on'), LOG_URL: home === 'SQLite' ? '' : await newDatabase('postgres') }
      if (home === 'PostgreSQL') expect((await headrace(['migrate', file], { environment: own })).code).toBe(0)
      const start = async (name: string) => {
        const node = await startNode(file, join(folder, name), ['--log-level', 'silent'], {
          environment: { ...own, HEADRACE_NODE_NAME: name },
        })
        afterTest(() => node.stop('SIGKILL'))
        return node
      }
      const owner = await start('a')
      const targetNode = home === 'SQLite' ? owner : await start('b')
      const body = upTo(600).map((input) => JSON.stringify({ id: `id-${input}`, input }))
      const headers = { 'content-type': 'application/x-ndjson' }
      const failed = await (await fetch(`${owner.url}/commands/write`, { method: 'POST', headers, body: body.join('\n') })).text()
      expect(failed.match(/"failed"/g)).toHaveLength(600)
      writeFileSync(own.SWITCH, '')
      const proxyUrl = await startProxy(targetNode.url, (nth) => {
        if (nth !== 3) return 'answered'
        const pid = owner.child.pid as number
        for (const each of [...partsOf(pid, 'owner'), ...(targetNode === owner ? [] : [pid])]) process.kill(each, 'SIGKILL')
        return 'lost'
      })
      const { end, tally } = await run(proxyUrl)
      expect([end, tally['left'], (tally['redriven'] ?? 0) + (tally['gone'] ?? 0)]).toEqual([0, 0, 600])
      const inOrder = upTo(600).sort((a, b) => (a % 3) - (b % 3))
      await expect.poll(async () => (await get(`${targetNode.url}/queries/all`)).body, { timeout: 20_000 }).toEqual(inOrder)
    })
  }
})
