/**
 * HAProxy, told over its runtime socket: nothing is loaded anew, and no
 * connection is lost. Each round compares the slots with the nodes and sets what
 * differs, so a HAProxy that was started anew by others has its nodes back in a moment.
 *
 * A slot: maint (free) → ready → drain → maint. A node that leaves drains as
 * long as it is listed. A node that only stopped answering is found by the
 * checks of HAProxy, which go on while it drains, and send its requests elsewhere.
 */
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { HeadraceError } from '../../std/errors/errors.ts'
import { hash32 } from '../../std/hash.ts'
import { makeTemporaryFolder, writeFile } from '../../std/os/private-files.ts'
import { addressOf } from '../../std/net/address.ts'
import type { Balancer, Endpoint, Shape, Target } from '../contract.ts'
import { ask, findProgram, RunningProgram } from '../balancer-process.ts'
import { configuration } from './configuration.ts'
import { Runtime, type Slot } from './runtime-socket.ts'

/** Follows a HAProxy that runs already, and has the backend `name`. */
export function adoptHaproxy(socket: string, name: string): Balancer {
  return { follow: follower(new Runtime(socket, name)), close: async () => {}, failure: new Promise(() => {}) }
}

/** Starts HAProxy in front of these nodes. Throws 'balancer-missing' and 'balancer-refused'. */
export async function startHaproxy(shape: Shape, place: Endpoint, targets: readonly Target[]): Promise<Balancer> {
  const path = findProgram('haproxy')
  const folder = makeTemporaryFolder(join(tmpdir(), 'headrace-balance-'))
  let started: RunningProgram | undefined
  try {
    const [file, socket] = [join(folder, 'haproxy.cfg'), join(folder, 'admin.sock')]
    writeFile(file, configuration(shape, place, socket, []))
    await ask(path, ['-c', '-f', file], 'HAProxy refuses the configuration')
    const program = new RunningProgram(path, 'haproxy', ['-db', '-f', file])
    started = program
    const runtime = new Runtime(socket, shape.name)
    await program.ready(() =>
      runtime.slots().then(
        () => true,
        () => false,
      ),
    )
    const follow = follower(runtime)
    await follow(targets)
    return {
      follow,
      failure: program.failure,
      close: async () => {
        // Soft stop: it listens no more, and ends with its last connection.
        await program.stop('SIGUSR1')
        await rm(folder, { recursive: true, force: true })
      },
    }
  } catch (error) {
    await started?.stop('SIGKILL')
    await rm(folder, { recursive: true, force: true })
    throw error
  }
}

/** By slot that has had a node with a port for operators: where its checks went before. */
type FormerChecks = Map<string, Slot['check']>

function follower(runtime: Runtime): Balancer['follow'] {
  const former: FormerChecks = new Map()
  return (targets) => followOnce(runtime, targets, former)
}

async function followOnce(runtime: Runtime, targets: readonly Target[], former: FormerChecks): Promise<void> {
  const slots = await runtime.slots()
  const changes = changesOf(slots, targets, former)
  if (changes.length > 0) await runtime.set(changes)
  const missing = targets.filter(({ open }) => open).length - slots.length
  if (missing > 0)
    throw new HeadraceError(
      'balancer-refused',
      `HAProxy has ${slots.length} slots, which leaves ${missing} nodes without a slot. Add server lines to the backend.`,
    )
}

/** What to set so that the slots have these nodes. */
function changesOf(slots: readonly Slot[], targets: readonly Target[], former: FormerChecks): string[] {
  const changes: string[] = []
  const left = new Map(slots.map((slot) => [slot.name, slot]))
  const homeless: Target[] = []
  for (const target of targets) {
    const slot = slots.find(({ name, host, port }) => left.has(name) && host === target.host && port === target.port)
    if (slot === undefined) {
      if (target.open) homeless.push(target)
      continue
    }
    left.delete(slot.name)
    changes.push(...settings(slot, target, former))
  }
  for (const target of homeless) {
    const slot = freeSlot(slots, left, target)
    if (slot === undefined) break
    left.delete(slot.name)
    changes.push(`${slot.name} addr ${target.host} port ${target.port}`, ...settings(slot, target, former))
  }
  for (const { name, state } of left.values()) if (state !== 'maint') changes.push(`${name} state maint`)
  return changes
}

function settings(slot: Slot, target: Target, former: FormerChecks): string[] {
  const { name, state, weight, check } = slot
  const to = checkOf(slot, target, former)
  const wanted = target.open ? 'ready' : 'drain'
  return [
    ...((check.host ?? target.host) === to.host ? [] : [`${name} check-addr ${to.host}`]),
    ...((check.port ?? target.port) === to.port ? [] : [`${name} check-port ${to.port}`]),
    ...(weight === target.weight ? [] : [`${name} weight ${target.weight}`]),
    // A node that leaves, and never had requests, gets none.
    ...(state === wanted || (state === 'maint' && !target.open) ? [] : [`${name} state ${wanted}`]),
  ]
}

/** Where a node is checked: at its port for operators, or else where the configuration says. Notes in `former` what is overwritten. */
function checkOf({ name, check }: Slot, target: Target, former: FormerChecks): Endpoint {
  if (target.check === undefined) {
    const { host, port } = former.get(name) ?? check
    return { host: host ?? target.host, port: port ?? target.port }
  }
  // What fits this node already was set for it, by a printed configuration or by an earlier process.
  if (!former.has(name)) former.set(name, check.port === target.check.port ? { host: null, port: null } : check)
  return target.check
}

/**
 * The hash of a header field leads to a slot, not to an address. So the address
 * says where to look for a free one first: several balancers then place most
 * nodes alike. Slots in use come last, for nodes that take the place of others.
 */
function freeSlot(slots: readonly Slot[], left: ReadonlyMap<string, Slot>, target: Target): Slot | undefined {
  const first = hash32(addressOf(target)) % slots.length
  const turned = [...slots.slice(first), ...slots.slice(0, first)].filter(({ name }) => left.has(name))
  return turned.find(({ state }) => state === 'maint') ?? turned[0]
}
