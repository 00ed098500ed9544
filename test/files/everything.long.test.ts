import { execFileSync } from 'node:child_process'
import { chmodSync, existsSync, mkdirSync, readdirSync, readlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { sqlite, sqliteLocks, sqliteSagaLog, sqliteTransactions } from '../../src/entries/sqlite.ts'
import { createLocks } from '../../src/components/lock/index.ts'
import { freePort, serverMissing } from '../support/dev-servers/servers.ts'
import { FakeCluster } from '../balance/fake-cluster.ts'
import { headrace, onlyDocument, post, spawnHeadrace, startNode } from '../cli/headrace.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { asRoot, isRoot, modeOf, modesIn, nobody, notPrivateIn, useUmask } from './modes.ts'

/** Writes a test app and returns its path. The app has a query, so that the reader process also loads it. */
function appFile(more = ''): string {
  const file = join(temporaryFolder(), 'app.ts')
  writeFileSync(
    file,
    `import { accept, command, defineApp, query } from 'headrace'
    import { sqlite, sqliteQueue } from 'headrace/sqlite'
    const input = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value }) } }
    const databases = { stock: sqlite('stock'), orders: sqlite('orders') }
    const buy = command('buy', { input, key: () => 'k', databases, run: async () => accept() })
    const pid = command('pid', { input, key: () => 'k', databases, run: async () => accept(process.pid) })
    ${more}
    export default defineApp({ name: 'shop', commands: [buy, pid], queries: [query('one', { input, databases, load: async () => 1 })] })`,
  )
  return file
}

/**
 * Returns the folder that the processes of a node use to communicate. The folder is found through the batch heartbeat
 * file, which the node's main process has open.
 */
function meetingFolder(pid: number | undefined): string {
  const file = readdirSync(`/proc/${pid}/fd`)
    .map((number) => `/proc/${pid}/fd/${number}`)
    .find((link) => existsSync(link) && readlinkSync(link).endsWith('/batch'))
  return dirname(readlinkSync(file as string))
}

describe('every file and folder that Headrace creates', () => {
  it.each(['000', '022'])(
    'is private under umask %s: for a running node, a backup, a restore and the standalone components',
    async (umask) => {
      const [root, temporary, app] = [temporaryFolder(), temporaryFolder(), appFile()]
      const at = (...names: string[]): string => join(root, ...names)
      const options = { cwd: root, environment: { TMPDIR: temporary } }
      useUmask(Number.parseInt(umask, 8))

      const node = await startNode(app, at('var', 'data'), ['--queue', at('var', 'data', 'queue.sqlite')], options)
      afterTest(() => node.stop())
      expect(await post(node.url, 'buy', 'one', {})).toMatchObject({ status: 200 })
      expect(await headrace(['backup', at('backups', 'monday'), '--data', at('var', 'data')], options)).toMatchObject({
        code: 0,
        stderr: expect.not.stringContaining('chmod'),
      })
      // Simulate a backup file that other users can read, as created by an earlier version or unpacked from an archive.
      const copy = at('backups', 'monday', 'stock.sqlite')
      expect(modeOf(copy)).toBe('600')
      chmodSync(copy, 0o644)
      const killed = (point: string) => ({ ...options, environment: { ...options.environment, HEADRACE_CRASH_POINT: `${point}:1` } })
      await Promise.all([
        headrace(['restore', at('backups', 'monday'), '--data', at('restored')], options),
        headrace(['restore', at('backups', 'monday'), '--data', at('killed')], killed('restore.before-decision')),
        headrace(['backup', at('backups', 'killed'), '--data', at('var', 'data')], killed('backup.between-files')),
      ])
      chmodSync(copy, 0o600)

      const participant = await sqlite('part', { file: at('parts', 'part.sqlite') }).connect()
      const locks = createLocks(sqliteLocks({ file: at('parts', 'locks.sqlite') }))
      const parts = [
        participant,
        locks,
        sqliteSagaLog({ file: at('parts', 'sagas.sqlite') }),
        sqliteTransactions({ file: at('parts', 'inbox.sqlite'), schema: 'create table a (b)' }),
      ]
      for (const part of parts) afterTest(() => part.close())
      await locks.acquire('key', { waitMs: 1_000 })

      const made = Object.keys(modesIn(root)).map((name) => name.replace(/(?<=unfinished-)\w+|[\w-]+(?=\.sock)/, '*'))
      expect(made).toEqual(
        expect.arrayContaining([
          ...['home.sqlite-wal', 'home.sqlite-shm', 'home.sqlite.lock', 'stock.sqlite-wal', 'queue.sqlite-wal'].map(
            (name) => `var/data/${name}`,
          ),
          ...['backups/monday/SHA256SUMS', 'backups/killed.unfinished-*/home.sqlite', 'restored/stock.sqlite'],
          ...['killed/stock.sqlite.restored', 'killed/home.sqlite.restore.new'],
          ...['part.sqlite-wal', 'sagas.sqlite-wal', 'inbox.sqlite-wal', 'locks.sqlite-wake/*.sock'].map((name) => `parts/${name}`),
        ]),
      )
      expect(notPrivateIn(root)).toEqual([])
      if (existsSync('/proc')) {
        const folder = meetingFolder(node.child.pid)
        expect([modeOf(folder), modesIn(folder)]).toEqual([
          '700',
          { owner: '600', reader: '600', batch: '600', check: '600', queries: '600' },
        ])
      }
      // jiti sets its own file modes on the compiled code, so only the mode of the folder keeps that code private.
      const cache = `headrace-compiled-${process.geteuid?.()}`
      expect([readdirSync(temporary), modeOf(join(temporary, cache))]).toEqual([[cache], '700'])
      expect(readdirSync(join(temporary, cache))).toHaveLength(1)
      expect((await node.stop()).stderr).not.toContain('chmod')
    },
  )

  for (const program of ['haproxy', 'nginx'] as const) {
    const missing = serverMissing(program)
    it.skipIf(missing !== null)(
      `is private for ${program}, whose workers can still accept a large request body${missing === null ? '' : ` ${missing}`}`,
      async () => {
        const temporary = temporaryFolder()
        chmodSync(temporary, 0o711)
        useUmask(0)
        const [node] = (await FakeCluster.start(1)).all
        const running = spawnHeadrace(
          ['balance', '--with', program, '--node', node?.url ?? '', '--port', String(await freePort()), '--json'],
          {
            environment: { TMPDIR: temporary },
          },
        )
        afterTest(() => running.child.kill('SIGTERM') && running.ended)
        const { url } = JSON.parse(await running.line(/"event":"ready"/)) as { url: string }
        expect((await fetch(url, { method: 'POST', body: 'x'.repeat(100_000), headers: { connection: 'close' } })).status).toBe(200)
        const [folder = ''] = readdirSync(temporary)
        expect(readdirSync(join(temporary, folder))).toContain(program === 'nginx' ? 'nginx.pid' : 'admin.sock')
        expect(notPrivateIn(temporary)).toEqual(program === 'nginx' && isRoot ? [`711 ${folder}`] : [])
      },
    )
  }
})

describe('the operator', () => {
  it.runIf(isRoot)(asRoot('is advised to run a command as the user who owns the files'), () => {
    const data = temporaryFolder()
    // The program switches to the other user only after its import, because that user may be unable to read the package's folder.
    const program = `const { requireReadableData } = await import(${JSON.stringify(new URL('../../dist/tools/cli/shell/file-permissions.js', import.meta.url).href)})
      process.setuid(${nobody})
      try { requireReadableData(process.argv[1]) } catch ({ code, message }) { console.log(code, message) }`
    const runProgram = (): string => execFileSync(process.execPath, ['--input-type=module', '--eval', program, data], { encoding: 'utf8' })
    expect(runProgram()).toBe(`data-unreadable This user may not read ${data}.\n`)
    chmodSync(data, 0o755)
    expect(runProgram()).toBe('')
    writeFileSync(join(data, 'shop.sqlite'), '', { mode: 0o600 })
    expect(runProgram()).toBe(`data-unreadable This user may not read ${join(data, 'shop.sqlite')}.\n`)
  })

  it('is warned once per non-private file by headrace start, across its processes, and also by headrace doctor', async () => {
    const [data, queue] = [join(temporaryFolder(), 'data'), join(temporaryFolder(), 'queue.sqlite')]
    useUmask(0o022)
    mkdirSync(data)
    writeFileSync(queue, '')
    const node = await startNode(appFile(`sqliteQueue({ file: ${JSON.stringify(queue)} })`), data)
    afterTest(() => node.stop())
    process.kill((await post(node.url, 'pid', 'one', {})).body['result'] as number, 'SIGKILL')
    expect(await post(node.url, 'buy', 'two', {})).toMatchObject({ status: 200 })
    expect((await node.stop()).stderr.match(/chmod .*/g)).toEqual([`chmod go= ${queue}`, `chmod go= ${data}`])
    const { findings } = onlyDocument<{ findings: unknown[] }>(await headrace(['doctor', '--data', data, '--json']))
    expect(findings).toContainEqual(expect.objectContaining({ check: 'privacy', level: 'warn', details: { open: [data] } }))
  })
})
