/**
 * Lists the tests in the files that `cases.ts` refers to, without running them. Checks that no test in `cases.ts` is
 * missing, skipped, or run only as part of a sample.
 */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import path from 'node:path'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { programMissing, serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { kafkaArtifacts } from '../../src/dev-servers/kafka.ts'
import { nodeForKafka } from '../../src/dev-servers/test-support/kafka-node.ts'
import { javaMissing } from '../../src/dev-servers/maven.ts'
import { rocketmqArtifacts, rocketmqMissing } from '../../src/dev-servers/test-support/rocketmq.ts'
import { whyNoPowerCut, whyNoSmallDisk, whyNoStrace } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { brokerSkipSuffix } from '../support/java-brokers.ts'
import { type FixedCase, fixedCases, type Requirement } from './cases.ts'

const kafkaSkipped = await brokerSkipSuffix(javaMissing(kafkaArtifacts) ?? programMissing('kcat'), kafkaArtifacts)
/** The Kafka tests run with the same Node.js binary that `npm run test:kafka` uses. */
const kafkaNode = kafkaSkipped === '' ? nodeForKafka() : null

const isMet: Readonly<Record<Requirement, boolean>> = {
  'postgres': serverMissing('postgres') === null,
  'mariadb': serverMissing('mariadb') === null,
  'rabbitmq': serverMissing('rabbitmq') === null,
  'kafka': kafkaNode !== null,
  'rocketmq': (await brokerSkipSuffix(rocketmqMissing(), rocketmqArtifacts)) === '',
  'small disk': whyNoSmallDisk() === null,
  'power cut': whyNoPowerCut() === null,
  'strace': whyNoStrace() === null,
}

/**
 * Returns the cases that would not run if all sampled tests were left out. Skipped cases are included, because
 * `vitest list` omits skipped tests.
 */
async function notCollected(node: string, cases: readonly FixedCase[]): Promise<FixedCase[]> {
  const list = path.join(temporaryFolder(), 'list.json')
  const files = new Set(cases.map(({ file }) => file))
  await promisify(execFile)(node, ['node_modules/vitest/vitest.mjs', 'list', ...files, '--maxWorkers=1', `--json=${list}`], {
    cwd: root,
    env: { ...process.env, HEADRACE_CASES: 'fixed' },
  })
  const collected = JSON.parse(readFileSync(list, 'utf8')) as readonly FixedCase[]
  return cases.filter(({ file, name }) => !collected.some((each) => each.file === path.join(root, file) && each.name === name))
}

const runnable = Object.values(fixedCases)
  .flat()
  .filter(({ needs = [] }) => needs.every((need) => isMet[need]))
const onKafka = runnable.filter(({ needs }) => needs?.includes('kafka'))

test('the test for each guarantee runs on every commit, if its servers are installed', async () => {
  const others = runnable.filter((each) => !onKafka.includes(each))
  expect(await notCollected(process.execPath, others)).toEqual([])
})

const noKafka = kafkaNode === null ? kafkaSkipped || ' (skipped: the Kafka client needs Node.js 22)' : ''

test.skipIf(kafkaNode === null)(`the test for the Kafka guarantee runs on every commit${noKafka}`, async () => {
  expect(await notCollected(kafkaNode as string, onKafka)).toEqual([])
})
