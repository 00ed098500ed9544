import { expect, test } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { newSite } from '../../../test/resize/site.ts'
import { poll } from '../../../test/support/concurrent.ts'
import { resizeTargetOf } from '../../tools/cli/partitions/resize-target.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import { inHomeSchema } from '../../databases/postgres/system-tables/system-schema.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accountIn, start } from '../../../test/support/partitions/bank.ts'
import { ledger } from '../../../test/resize/ledger.ts'
import { outgoingLane } from '../follow-up-contract.ts'
import { insertFollowUps } from '../postgres/follow-up-statements.ts'
import { readRoot } from '../postgres/partition-layout.ts'
import { planResize, resize } from './resize.ts'

const missing = serverMissing('postgres')

test.skipIf(missing !== null)(`a cancel in transit survives a change of the number of partitions${skipSuffix(missing)}`, async () => {
  const site = await newSite()
  const account = accountIn(5, 6)
  const first = await start(ledger(site.url, { partitions: 2 }))
  for (const name of ['paid', 'unpaid']) await first.app.submit(first.order, { account, to: account, note: name, afterMs: 3_600_000, name })
  await first.app.stop()
  const input = JSON.stringify({ name: 'paid', routingValue: account })
  const origin = { number: 1_000, id: 'x', tenant: 'default', caller: '', cause: { schedule: 'x' }, dueAt: 0, links: 0 }
  const row = { ...origin, lane: outgoingLane(1), due: 0, term: 5, command: 'headrace:cancel', input }
  const { text, values } = inHomeSchema('headrace_g1_p0', insertFollowUps([row]))
  await site.rows(text, [...values])

  const handle = first.database as ParticipantHandle
  const plan = await planResize(await readRoot(handle, undefined, 'ledger'), 'ledger', resizeTargetOf(first.app.definition, 3))
  expect(plan && (await resize(handle, plan))).toMatchObject({ followUps: 3 })
  const { app } = await start(ledger(site.url, { partitions: 3 }))
  await poll(async () => (await app.followUps.list()).followUps.map(({ name }) => name)).toEqual(['unpaid'])
})
