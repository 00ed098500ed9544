/**
 * Provides a Node.js version that the Kafka client supports, for tests and benchmarks. That Node.js is not listed in
 * package.json, because it would then replace `node` in every npm script.
 */
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { unsupportedNodeReason } from '../../connections/kafka/client.ts'
import { testCacheFolder } from '../cache-folder.ts'

const version = '22.24.0'
const installMsMax = 300_000

/**
 * Returns the path of the current Node.js if the Kafka client supports it. Otherwise installs a supported version once
 * with npm, and returns its path. Returns null if npm has no build for this machine.
 */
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
