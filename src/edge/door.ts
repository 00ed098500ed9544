/**
 * What is found out before the body of a command is read: who sends it, and that its
 * name is one. So a stranger leaves nothing in memory; Node.js drops the body that
 * follows a refusal.
 *
 * The server around may have hooks that run after the body is read (preValidation,
 * preHandler). These may be what tells who is calling, and what they would correct
 * must not be believed. There the door is behind them.
 */
import type { FastifyReply, FastifyRequest, RouteShorthandOptions } from 'fastify'
import { isName } from '../app/command.ts'
import type { Sender } from '../link/contract.ts'
import type { Edge } from './edge.ts'

export type CommandRequest = FastifyRequest<{ Params: { name: string } }>

const senderOf = Symbol('headrace.sender')
type Entered = CommandRequest & { [senderOf]: Sender | null }

/** The hook and the handler of a route whose requests pass the door on their way to `send`. */
export function behindDoor(
  edge: Edge,
  send: (request: CommandRequest, reply: FastifyReply, sender: Sender) => void,
): Pick<RouteShorthandOptions, 'preParsing'> & { readonly handler: (request: CommandRequest, reply: FastifyReply) => void } {
  let late: boolean | undefined
  return {
    preParsing(given, _reply, _payload, done) {
      const request = given as Entered
      edge.requests += 1
      request[senderOf] = null
      late ??= hasLateHooks(request)
      if (late) return done()
      const sender = enter(edge, request)
      const letIn = (known: Sender): void => {
        request[senderOf] = known
        done()
      }
      if (sender instanceof Promise) sender.then(letIn, done)
      else letIn(sender)
    },
    handler(request, reply) {
      const sender = (request as Entered)[senderOf] ?? enter(edge, request)
      if (sender instanceof Promise) sender.then((known) => send(request, reply, known)).catch((error: unknown) => reply.send(error))
      else send(request, reply, sender)
    },
  }
}

/** Throws, or rejects with, 'command-unknown' and what `Senders` does. */
function enter(edge: Edge, request: CommandRequest): Sender | Promise<Sender> {
  const { name } = request.params
  const sender = edge.senders.of(request)
  // Of a well-formed name only the owner knows: it may have a newer version of the app.
  return isName(name) ? sender : Promise.resolve(sender).then(async (known) => edge.checkCommand(name).then(() => known))
}

/** Fastify tells the hooks of a route only in its context. Where that is not found, there may be some. */
function hasLateHooks(request: FastifyRequest): boolean {
  const symbol = Object.getOwnPropertySymbols(request).find(({ description }) => description === 'fastify.context')
  const context = symbol === undefined ? undefined : (Reflect.get(request, symbol) as Readonly<Record<string, unknown>> | undefined)
  return context?.['preValidation'] !== null || context['preHandler'] !== null
}
