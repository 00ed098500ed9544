/**
 * Kills or freezes the owner of three nodes, while orders span PostgreSQL and MariaDB. Measures the longest wait of a
 * caller, and the time until the new owner has resolved the branch that the old owner left prepared.
 *
 * The fault always hits the owner while a branch is prepared. That branch locks wallets until it is resolved.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { verify } from '../distance/contenders.ts'
import { comparison, type ContenderFactory, type Sample, shared } from '../harness.ts'
import { lastsMs } from '../nodes/fault-injection.ts'
import { Group, names } from '../nodes/group.ts'
import { orderDuring } from '../nodes/orders.ts'
import { type DistantShop, onDistantShop, shopApp } from './distant-shop.ts'

type Fault = 'killed' | 'frozen'

/** The time for the statements that a frozen owner has already sent to take effect. */
const settleMs = 20
const freezesMax = 200
const pollMs = 20
const resolveTimeoutMs = 30_000

/** Freezes the owner. If the owner has no prepared branch at that moment, resumes the owner and tries again. */
async function freezeWhilePrepared(group: Group, owner: string, shop: DistantShop) {
  for (let freezes = 0; freezes < freezesMax; freezes++) {
    const resume = group.signal(owner, 'SIGSTOP')
    const frozenAt = performance.now()
    await pause(settleMs)
    let branch: string | undefined
    try {
      branch = (await shop.listPrepared())[0]
    } finally {
      if (branch === undefined) resume()
    }
    if (branch !== undefined) return { branch, frozenAt, resume }
    await pause(5 * settleMs)
  }
  throw new Error(`The owner had no prepared branch in ${freezesMax} attempts.`)
}

/** Injects the fault, and returns the time until the owner's branch is resolved. A frozen owner wakes up only after that. */
async function stopOwner(group: Group, owner: string, shop: DistantShop, fault: Fault): Promise<number> {
  const { branch, frozenAt, resume } = await freezeWhilePrepared(group, owner, shop)
  const elapsedMs = (): number => performance.now() - frozenAt
  if (fault === 'killed') group.signal(owner, 'SIGKILL')
  try {
    while ((await shop.listPrepared()).includes(branch)) {
      if (elapsedMs() > resolveTimeoutMs) throw new Error(`The branch ${branch} is still prepared after ${resolveTimeoutMs} ms.`)
      await pause(pollMs)
    }
    const resolvedMs = elapsedMs()
    await pause(Math.max(0, lastsMs - resolvedMs))
    return resolvedMs
  } finally {
    if (fault === 'frozen') resume()
  }
}

const site = shared((context) =>
  onDistantShop(context, async (shop) => {
    const group = await Group.start(context.directory, () => shop.environment, shopApp)
    const perSecond = await group.steadyRate()
    return {
      async measure(fault: Fault): Promise<Sample> {
        const { owner } = await group.roles()
        const urls = names.map((name) => group.node(name).url)
        const before = Number((await shop.readSums())['commands'])
        let resolvedMs = 0
        const { worstMs, orders, failed } = await orderDuring(urls, perSecond, async () => {
          resolvedMs = await stopOwner(group, owner, shop, fault)
        })
        if (Object.keys(failed).length > 0) throw new Error(`Orders have failed: ${JSON.stringify(failed)}.`)
        verify(await shop.readSums(), before + orders)
        if (fault === 'killed') await group.startNode(owner)
        return { value: worstMs, resolvedMs, perSecond }
      },
      close: () => group.close(),
    }
  }),
)

const ownerIs =
  (fault: Fault): ContenderFactory =>
  async (context) => {
    const { measure } = await site.enter(context)
    return { run: () => measure(fault), close: () => site.leave() }
  }

export const failover = comparison({
  unit: 'ms',
  contenders: { killed: ownerIs('killed'), frozen: ownerIs('frozen') },
  figures: [
    { name: 'three nodes: orders during the faults', of: 'killed', take: 'perSecond', unit: 'orders/s' },
    ...(['killed', 'frozen'] as const).flatMap((of) => [
      { name: `owner ${of}: the longest wait`, of, goal: { atMost: 3_000 } },
      { name: '… until its prepared branch is resolved', of, take: 'resolvedMs', goal: { atMost: 5_000 } },
    ]),
  ],
})
