/** Tests the link between an edge and its owner, with a fault injected at every step of a call. */
import { connect } from 'node:net'
import { expect, onTestFinished, test } from 'vitest'
import { injectAtEveryStep, type Scenario, type Fault } from '../../test/support/every-step.ts'
import { LinkClient } from './client.ts'
import type { CommandMessage, Link, Settled } from './contract.ts'
import { LinkServer } from './server.ts'

const sender = { tenant: 't', caller: '' }
const flags = { patient: false, prompt: false, again: false, suspect: false }

/** Creates the test scenario. If `isFirst` is true, the tested call is the edge's first call, so it has to wait for the connection. */
async function sceneOf(isFirst: boolean): Promise<Scenario> {
  const taken: CommandMessage[] = []
  const owner: Pick<Link, 'take' | 'ask'> & { describe(): Promise<unknown> } = {
    describe: async () => ({ name: 'test' }),
    take(message, caller) {
      taken.push(message)
      caller.settled({ status: 'committed', body: message.id })
      return { keep: () => {} }
    },
    ask: async ({ input }) => input,
  }
  const server = await LinkServer.open(owner as Link, { at: { host: '127.0.0.1', port: 0 } })
  onTestFinished(() => server.close())
  let ids = 0
  return {
    port: server.port,
    async open(port) {
      const bounds = { unavailableMsMax: 2_000, waitingMax: 10, waitingUnitsMax: 1_000 }
      const edge = new LinkClient({ ...bounds, connect: () => connect(port, '127.0.0.1'), expectsOwner: true })
      if (!isFirst) await edge.describe()
      const received = new Map<string, string[]>()
      const send = (id: string): Promise<Settled> =>
        new Promise((resolve, reject) => {
          const words: string[] = []
          received.set(id, words)
          edge.take(
            { ...sender, ...flags, command: 'c', id, input: '{}' },
            {
              settled: (outcome) => [words.push(outcome.body), resolve(outcome)],
              kept: () => words.push('kept'),
              refused: (error) => [words.push(error.code), reject(error)],
            },
          )
        })
      return {
        async call(signal) {
          await send(`id-${ids++}`)
          expect(await edge.ask({ ...sender, query: 'q', input: '1' }, signal)).toBe('1')
        },
        close: async () => edge.close(),
        async check() {
          for (const [id, words] of received) {
            const copies = taken.filter((message) => message.id === id)
            // Each caller is notified exactly once. If the owner received the command, the caller gets its outcome or
            // 'outcome-unknown'. Other refusals are allowed only for commands that no owner received.
            expect(words).toHaveLength(1)
            if (copies.length > 0) expect([id, 'outcome-unknown']).toContain(words[0])
            expect(copies.slice(1).every(({ again }) => again)).toBe(true)
          }
        },
      }
    },
  }
}

const calls = ['the first call', 'a later call'] as const
const cases = (...faults: Fault[]) => faults.flatMap((fault) => calls.map((call) => [call, fault] as const))

test.each(cases('close', 'abort', 'cut', 'silence', 'silence-and-close'))(
  '%s of an edge survives the fault %s at every step',
  { timeout: 300_000 },
  async (call, fault) => {
    await injectAtEveryStep(fault, await sceneOf(call === 'the first call'))
  },
)
