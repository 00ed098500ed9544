/** A Node.js that the client of Kafka runs on, for tests and benches. It is no dependency: it would take the place of `node` in every script. */
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { unsupportedNodeReason } from '../../connections/kafka/client.ts'
import { testCacheFolder } from '../cache-folder.ts'

const version = '22.24.0'
const installMsMax = 300_000

/** The path of this Node.js, or of one that npm fetches once. Null when npm has none for this machine. */
export function nodeForKafka(): string | null {
  if (unsupportedNodeReason() === null) return process.execPath
  const name = `node-${process.platform}-${process.arch}`
  const folder = join(testCacheFolder(), `${name}-${version}`)
  const program = join(folder, 'node_modules', name, 'bin/node')
  if (existsSync(program)) return program
  const args = ['install', `${name}@${version}`, '--prefix', folder, '--ignore-scripts', '--no-audit', '--no-fund', '--loglevel=error']
  spawnSync('npm', args, { stdio: ['ignore', 'ignore', 'inherit'], timeout: installMsMax })
  return existsSync(program) ? program : null
}
