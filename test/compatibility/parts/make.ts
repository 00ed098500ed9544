/**
 * Generates the fixtures in `<release>/parts`. Runs the programs in `store/` against the build of a release, and saves
 * the data that they stored.
 *
 *   npx headrace run test/compatibility/parts/make.ts <release> [program …]
 *
 * Run this script once per release. The fixtures of a release are never regenerated.
 */
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import {
  type Server,
  startEtcd,
  startMariadb,
  startMemcached,
  startPostgres,
  startRabbitmq,
  startRedis,
} from '../../support/dev-servers/servers.ts'
import { checkoutOf } from '../checkout.ts'
import { dumpOf, runSql } from '../dumps.ts'
import { deploymentOf, releases } from '../releases.ts'

const starts = {
  postgres: startPostgres,
  mariadb: startMariadb,
  redis: startRedis,
  memcached: startMemcached,
  rabbitmq: startRabbitmq,
  etcd: startEtcd,
}

const [name, ...chosen] = process.argv.slice(2)
const release = releases.find((each) => each === name)
if (release === undefined) throw new Error(`Name a release: ${releases.join(', ')}.`)
const programs = join(checkoutOf(release), 'stories/parts/store')

for (const program of chosen.length > 0
  ? chosen
  : readdirSync(join(import.meta.dirname, 'store')).map((file) => file.replace('.mjs', ''))) {
  const folder = join(import.meta.dirname, '..', release, 'parts', program)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const servers: Server[] = []
  const start = async (kind: keyof typeof starts): Promise<string> => {
    const server = await starts[kind]()
    servers.push(server)
    return server.url
  }
  try {
    const { store } = await import(join(programs, `${program}.mjs`))
    await store({ release, deployment: deploymentOf(release), folder, start, dumpOf, runSql })
    for (const file of readdirSync(folder)) if (file.endsWith('-shm')) rmSync(join(folder, file))
  } finally {
    await Promise.all(servers.map((server) => server.stop()))
  }
}
// Exit explicitly, because some handlers were left hanging on purpose, and their timers keep the process alive.
process.exit(0)
