import { expect, it, onTestFinished, vi } from 'vitest'
import { unavailableMsMax, type CommandMessage, type Link } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { PendingCommand, PendingCommands, type CommandHolder, waitingUnitsMax } from './pending-command.ts'

const message: CommandMessage = {
  command: 'c',
  id: 'x',
  tenant: 't',
  caller: '',
  input: '{}',
  patient: false,
  prompt: false,
  again: false,
  suspect: false,
}

const holder: CommandHolder = {
  hold: () => false,
  unknownCommandError: async () => new HeadraceError('not-ready'),
  onCommandFinished: () => {},
  keyOf: () => null,
}

it('a command that an owner may have applied fails with outcome-unknown instead of a plain refusal', async () => {
  const received: string[] = []
  const refusing = (code: 'owner-changed' | 'stopping' | 'command-unknown'): Pick<Link, 'take'> => ({
    take: (_message, caller) => {
      caller.refused(new HeadraceError(code))
      return { keep: () => {} }
    },
  })
  const command = (): PendingCommand =>
    new PendingCommand({ ...holder, hold: (_command, { code }) => code === 'owner-changed' }, 1, message, {
      settled: () => {},
      kept: () => {},
      refused: ({ code }) => received.push(code),
    })
  const [fresh, sent, passedOn, neverSent] = [command(), command(), command(), command()]
  fresh.send(refusing('stopping'))
  for (const held of [sent, passedOn]) held.send(refusing('owner-changed'))
  sent.abandon(new HeadraceError('stopping'))
  passedOn.send(refusing('stopping'))
  neverSent.abandon(new HeadraceError('stopping'))
  expect(received).toEqual(['stopping', 'outcome-unknown', 'outcome-unknown', 'stopping'])

  const toOlder = command()
  toOlder.send(refusing('owner-changed'))
  toOlder.send(refusing('command-unknown'))
  await expect.poll(() => received.slice(4)).toEqual(['outcome-unknown'])
})

it('a node without an owner limits the total input size of its pending commands, even if they are few', () => {
  const caller = { settled: () => {}, kept: () => {}, refused: () => {} }
  const large = { ...message, input: 'x'.repeat(waitingUnitsMax / 1024) }
  const held = new PendingCommands()
  while (!held.isFull) held.add(new PendingCommand(holder, held.size, large, caller))
  expect(held.takeAll()).toHaveLength(1024)
  expect(held.isFull).toBe(false)
})

it("a command is refused if several owners in a row have failed with it and its caller's wait has expired", () => {
  const refused = vi.fn()
  const command = (): PendingCommand =>
    new PendingCommand({ ...holder, hold: () => true }, 1, message, { settled: () => {}, kept: () => {}, refused })
  const [often, once] = [command(), command()]
  const failure = new HeadraceError('storage-failed')
  for (let owners = 0; owners < 10; owners++) often.refused(failure)
  const later = vi.spyOn(performance, 'now').mockReturnValue(performance.now() + unavailableMsMax + 1)
  onTestFinished(() => later.mockRestore())
  once.refused(failure)
  expect(refused).not.toHaveBeenCalled()
  often.refused(failure)
  expect(refused.mock.calls).toEqual([[failure]])
})
