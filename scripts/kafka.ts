/**
 * `npm run test:kafka`: runs the tests in test/kafka on a version of Node.js that the Kafka client supports. If the
 * current version is too old, npm downloads Node.js 22 into `~/.cache/headrace-tests`. If the download fails, the tests
 * are reported as skipped.
 *
 *   npm run test:kafka                        all Kafka tests
 *   npm run test:kafka -- test/kafka/events   accepts the same paths and names as `npm test`
 */
import { spawnSync } from 'node:child_process'
import path from 'node:path'
import { nodeForKafka } from '../src/dev-servers/test-support/kafka-node.ts'

process.chdir(path.join(import.meta.dirname, '..'))

const node = nodeForKafka() ?? process.execPath
const args = process.argv.slice(2)
const paths = args.some((each) => each.startsWith('test/')) ? [] : ['test/kafka']
const { status } = spawnSync(node, ['node_modules/vitest/vitest.mjs', 'run', ...paths, ...args], {
  stdio: 'inherit',
  env: { ...process.env, PATH: [path.dirname(node), process.env['PATH']].join(path.delimiter) },
})
process.exitCode = status ?? 1
