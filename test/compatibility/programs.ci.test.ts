/**
 * Checks that programs that follow the manual of a release still compile against this build, and run on it.
 *
 * A program is one file in `<release>/programs`. It imports only `headrace…`, packages and `node:…`, checks its own
 * results with `node:assert`, and exits by itself. The test runs it with `headrace run` in an empty folder. If its
 * first line is, for example, `// needs: postgres, redis`, the test sets POSTGRES_URL and REDIS_URL. If a program
 * fails, fix the package, and never change the program.
 */
import { execFile } from 'node:child_process'
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { promisify } from 'node:util'
import ts from 'typescript'
import { expect, onTestFinished, test } from 'vitest'
import { type ServerKind, serverMissing, startEtcd, startMemcached, startRedis } from '../support/dev-servers/servers.ts'
import { newProjectOptions } from '../docs/run.ts'
import { root } from '../structure/tree.ts'
import { newDatabase, newVirtualHost } from '../support/shared-servers.ts'
import { releasesWithPrograms } from './releases.ts'

type Need = ServerKind | 'etcd'

const runMsMax = 120_000

const programs = releasesWithPrograms.flatMap((release) => {
  const folder = path.join(import.meta.dirname, release, 'programs')
  return readdirSync(folder).map((name) => {
    const file = path.join(folder, name)
    const needs = /^\/\/ needs: (.+)/.exec(readFileSync(file, 'utf8'))?.[1]?.split(/, */) ?? []
    return { release, name, file, needs: needs as Need[] }
  })
})

/** Returns a URL that only this test uses: a new server, or a new database or virtual host on a shared server. */
async function addressOf(kind: Need): Promise<string> {
  if (kind === 'rabbitmq') return newVirtualHost()
  if (kind === 'postgres' || kind === 'mariadb') return newDatabase(kind)
  const server = await { redis: startRedis, memcached: startMemcached, etcd: startEtcd }[kind]()
  onTestFinished(() => server.stop())
  return server.url
}

test('the programs of all releases compile', () => {
  const files = programs.map(({ file }) => file)
  const errors = ts.getPreEmitDiagnostics(ts.createProgram(files, { ...newProjectOptions, noEmit: true }))
  expect(ts.formatDiagnostics(errors, ts.createCompilerHost({}))).toBe('')
})

for (const { release, name, file, needs } of programs) {
  const missing = needs.flatMap((kind) => serverMissing(kind) ?? [])

  test.skipIf(missing.length > 0)([`${name} of ${release} runs`, ...missing].join('; '), async () => {
    const cwd = mkdtempSync(path.join(tmpdir(), 'headrace-program-'))
    onTestFinished(() => rmSync(cwd, { recursive: true, force: true }))
    const env = { ...process.env }
    for (const kind of needs) env[`${kind.toUpperCase()}_URL`] = await addressOf(kind)
    const words = [path.join(root, 'bin/headrace.js'), 'run', file]
    await expect(
      promisify(execFile)(process.execPath, words, { cwd, env, timeout: runMsMax, killSignal: 'SIGKILL' }),
    ).resolves.toBeDefined()
  })
}
