/**
 * `npm run test:kafka`: the tests in test/kafka, on a Node.js that the client of Kafka runs on. Where this
 * one is too old, npm fetches Node.js 22 into `~/.cache/headrace-tests`; if it cannot, the tests are skipped by name.
 *
 *   npm run test:kafka                        all of them
 *   npm run test:kafka -- test/kafka/events   as `npm test` takes paths and names
 */
import { spawnSync } from 'node:child_process'
import path from 'node:path'
import { nodeForKafka } from '../src/dev-servers/test-support/kafka-node.ts'

process.chdir(path.join(import.meta.dirname, '..'))

const node = nodeForKafka() ?? process.execPath
const args = process.argv.slice(2)
const paths = args.some((each) => each.startsWith('test/')) ? [] : ['test/kafka']
const { status } = spawnSync(node, ['node_modules/vitest/vitest.mjs', 'run', '--maxWorkers=2', ...paths, ...args], {
  stdio: 'inherit',
  env: { ...process.env, PATH: [path.dirname(node), process.env['PATH']].join(path.delimiter) },
})
process.exitCode = status ?? 1
