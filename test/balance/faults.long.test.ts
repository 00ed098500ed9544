/** Tests real nodes behind real balancers under load, while nodes join, leave, crash and hang. */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { Fleet, Load, timeoutMs } from './fleet.ts'

const restarts = 2

describe.each(['haproxy', 'nginx'] as const)('behind %s', (program) => {
  const missing = serverMissing(program) ?? serverMissing('postgres')

  /** Asserts that every request received an outcome, and that every command was applied exactly once. */
  async function expectAll(fleet: Fleet, { committed, failed }: Load): Promise<void> {
    expect(failed).toEqual([])
    expect((await fleet.applied()).sort()).toEqual(committed.toSorted())
  }

  it.skipIf(missing !== null)(
    `${restarts} rolling restarts fail no request, and apply every command exactly once${skipSuffix(missing)}`,
    async () => {
      const fleet = await Fleet.open()
      const members = [await fleet.join(), await fleet.join()]
      const load = new Load(await fleet.balance(program, members[0] as (typeof members)[0]))
      for (let restart = 0; restart < restarts; restart++) {
        const oldest = members.shift() as (typeof members)[0]
        await load.progress(20)
        await fleet.leave(oldest)
        members.push(await fleet.join(oldest.port))
      }
      await load.progress(20)
      await load.stop()
      await expectAll(fleet, load)
    },
    timeoutMs,
  )

  it.skipIf(missing !== null)(
    `no request fails and every command is applied once while nodes join, crash and hang${skipSuffix(missing)}`,
    async () => {
      const fleet = await Fleet.open()
      const [first, second] = [await fleet.join(), await fleet.join()]
      const load = new Load(await fleet.balance(program, first))
      await load.progress(100)
      await fleet.join()

      await first.node.stop('SIGKILL')
      await load.progress(200)

      // The stopped process keeps its connections open, but does not respond.
      second.node.child.kill('SIGSTOP')
      await load.progress(200)
      second.node.child.kill('SIGCONT')
      await load.progress(200)

      await load.stop()
      await expectAll(fleet, load)
    },
    timeoutMs,
  )
})
