/**
 * Runs the crash scenarios of `points.long.test.ts` with commands that pass through a queue. A SQLite queue file is
 * tested at every listed crash point, and PostgreSQL and RabbitMQ at some of them. Also checks that these scenarios
 * detect bugs that are planted in a copy of the build.
 */
import { join } from 'node:path'
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { type CrashPointName, type QueueCrashPointName, queueCrashPointNames } from '../../src/std/crash-point.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { newDatabase, newVirtualHost } from '../support/shared-servers.ts'
import type { LoadShape } from './load.ts'
import { type FaultName, planted } from './planted.ts'
import type { CrashPlace } from './process.ts'
import { assertInvariants, runScenario } from './scenario.ts'
import { builtDist, temporaryFolder } from './world.ts'

type Point = CrashPointName | QueueCrashPointName

const modes = {
  direct: { shape: { senders: 12, commandsPerSender: 8, enqueued: 0, poisoned: 0 }, limits: {} },
  enqueued: { shape: { senders: 12, commandsPerSender: 8, enqueued: 1, poisoned: 0 }, limits: { HEADRACE_BATCH_COMMANDS_MAX: 8 } },
  poisoned: {
    shape: { senders: 16, commandsPerSender: 6, enqueued: 0.7, poisoned: 0.12 },
    limits: { HEADRACE_MEMORY_COMMANDS_MAX: 16, HEADRACE_BATCH_COMMANDS_MAX: 4 },
  },
} as const satisfies Record<string, { readonly shape: LoadShape; readonly limits: Readonly<Record<string, number>> }>

type ModeName = keyof typeof modes

const points: readonly Point[] = [
  ...queueCrashPointNames,
  'apply.before-commit',
  'commit.inside-decision',
  'commit.after-decision',
  'commit.between-files',
  'acknowledge.before',
]
const modeNames = Object.keys(modes) as ModeName[]

/** Use a short lease, because a killed node holds its queue partitions until their leases expire. */
const brief = { HEADRACE_QUEUE_LEASE_TTL_MS: 500, HEADRACE_QUEUE_PARTITIONS: 4 }

const scenario = (mode: ModeName, deaths: readonly CrashPlace[]) => ({
  seed: deaths.length,
  shape: modes[mode].shape,
  limits: { ...brief, ...modes[mode].limits },
  processes: deaths.map((crashAt) => ({ crashAt })),
})

let stories = 0

describe('no command from a queue is lost, duplicated or partially applied when the process is killed at a crash point', () => {
  const inFile = points.map((name, index) => ({ name, mode: modeNames[index % modeNames.length] as ModeName }))
  test.for(inFile)('in a SQLite file, killed at $name, $mode', async ({ name, mode }, { onTestFinished }) => {
    const dataDir = temporaryFolder(onTestFinished)
    const deaths = [
      { name, visit: 1 },
      { name, visit: 3 },
    ]
    assertInvariants(await runScenario({ dataDir, queue: { url: join(dataDir, 'queue.sqlite'), app: 'crash' }, ...scenario(mode, deaths) }))
  })

  for (const [kind, newUrl] of Object.entries({ postgres: () => newDatabase('postgres'), rabbitmq: newVirtualHost })) {
    const missing = serverMissing(kind as 'postgres' | 'rabbitmq')
    describe.skipIf(missing !== null)(`in ${kind}${missing === null ? '' : ` (${missing})`}`, () => {
      let url: string
      beforeAll(async () => {
        url = await newUrl()
      })

      // 'queue.before-acknowledge' lies between the commit and the acknowledgement, so the queue server redelivers a command that
      // was already applied.
      test.for(['queue.before-acknowledge', 'queue.delivered', 'commit.after-decision'] as const)(
        '%s',
        async (name, { onTestFinished }) => {
          stories += 1
          const deaths = [
            { name, visit: 1 },
            { name, visit: 2 },
          ]
          const queue = { url, app: `crash-${stories}` }
          assertInvariants(await runScenario({ dataDir: temporaryFolder(onTestFinished), queue, ...scenario('enqueued', deaths) }))
        },
      )
    })
  }
})

const faults: readonly {
  readonly fault: FaultName
  readonly crashAt: CrashPlace
  readonly finding: RegExp
}[] = [
  {
    fault: 'a message is acknowledged before its commit',
    crashAt: { name: 'commit.inside-decision', visit: 6 },
    finding: /^1 acknowledged is durable: /,
  },
  {
    fault: 'a command that has an outcome is applied again',
    crashAt: { name: 'queue.before-acknowledge', visit: 2 },
    finding: /^2 once, all or none: .* took effect \d+ times/,
  },
]

describe('the invariant checks', () => {
  async function findViolations(dist: string, crashAt: CrashPlace): Promise<readonly string[]> {
    const dataDir = temporaryFolder(onTestFinished)
    const queue = { url: join(dataDir, 'queue.sqlite'), app: 'crash' }
    const processes = [{ crashAt, maySurvive: true }]
    return (await runScenario({ dataDir, dist, queue, ...scenario('enqueued', [crashAt]), processes })).broken
  }

  describe('report nothing on the real build', () => {
    test.for(faults)('killed at $crashAt.name', async ({ crashAt }) => {
      expect(await findViolations(builtDist, crashAt)).toEqual([])
    })
  })

  test.for(faults)('detect a planted bug: $fault', async ({ fault, crashAt, finding }) => {
    expect(await findViolations(planted(fault, onTestFinished), crashAt)).toContainEqual(expect.stringMatching(finding))
  })
})
