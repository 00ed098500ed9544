/** Tests when `perform` is called while a database has not finished phase 2 of a batch. */
import { expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { RemoteDatabase } from '../../../test/support/server-homes.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'

it('delays only the calls that the unfinished batch has sent', async () => {
  const [began, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
  const wallet = new RemoteDatabase('wallet', (participant) => {
    const commit = participant.commitPrepared.bind(participant)
    const commitPrepared = async (gid: string) => {
      began.resolve()
      await released.promise
      await commit(gid)
    }
    return Object.assign(participant, { commitPrepared })
  })
  const calls: string[] = []
  const mail = command('mail', { input: z.string(), key: (to) => to, perform: ({ input }) => void calls.push(input), run: () => accept() })
  const buy = command('buy', {
    input: z.null(),
    key: () => 'buy',
    databases: { wallet: wallet.handle },
    async run({ id, databases }) {
      await databases.wallet.insertMany('item', [{ id }])
      return accept(null, { send: [followUp(mail, 'buyer')] })
    },
  })
  const join = command('join', { input: z.null(), key: () => 'join', run: () => accept(null, { send: [followUp(mail, 'member')] }) })
  const app = defineApp({ name: 'shop', commands: [mail, buy, join], dataDir: temporaryFolder() })
  onTestFinished(() => app.stop())
  onTestFinished(() => released.resolve())
  await app.start()
  const bought = app.submit(buy, null)
  await began.promise
  await app.submit(join, null)
  await expect.poll(() => calls, { interval: 5 }).toEqual(['member'])
  released.resolve()
  await bought
  await expect.poll(() => calls, { interval: 5 }).toEqual(['member', 'buyer'])
})
