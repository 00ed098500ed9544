/**
 * What is found out before the body of a command is read: who sends it, and that its
 * name is one. So a stranger leaves nothing in memory; Node.js drops the body that
 * follows a refusal.
 *
 * The server around may have code that runs after the door would: a later hook, or a
 * wrapper around the handler. That may be what tells who is calling, and what it would
 * correct must not be believed. There the door is behind it, and behind the body.
 */
import type { IncomingMessage } from 'node:http'
import { Readable } from 'node:stream'
import type { FastifyInstance, FastifyReply, FastifyRequest, RouteHandlerMethod } from 'fastify'
import { isName } from '../../app/command.ts'
import type { Sender } from '../../link/contract.ts'
import type { Edge } from '../edge.ts'
import type { NamedRequest, Reply } from '../routes/request-reply.ts'
import { ndjsonMediaType } from '../bulk/request-body.ts'

type CommandRequest = FastifyRequest<{ Params: { name: string } }>
type Send = (edge: Edge, request: NamedRequest, reply: Reply, sender: Sender) => void

const senderKey = Symbol('headrace.sender')
type AuthenticatedRequest = CommandRequest & { [senderKey]: Sender | null }

/** Calls `send` once the door has let the request in; `knownSender` where it has done so before. Throws what it does not wait for. */
export function authenticate(edge: Edge, request: NamedRequest, reply: Reply, send: Send, knownSender: Sender | null = null): void {
  const sender = knownSender ?? identifySender(edge, request)
  if (sender instanceof Promise) sender.then((found) => send(edge, request, reply, found)).catch((error: Error) => reply.send(error))
  else send(edge, request, reply, sender)
}

/** Adds a route whose requests pass the door on their way to `send`. */
export function addAuthenticatedPost(fastify: FastifyInstance, url: string, edge: Edge, send: Send): void {
  const handler = (request: CommandRequest, reply: FastifyReply): void =>
    authenticate(edge, request, reply, send, (request as AuthenticatedRequest)[senderKey])
  fastify.decorateRequest(senderKey, null)
  let isWrapped = false
  let mustDefer: boolean | undefined
  // It runs after those of the server.
  fastify.addHook('onRoute', (route) => {
    if (route.method === 'POST') isWrapped = route.handler !== handler
  })
  fastify.route({
    method: 'POST',
    url,
    handler: handler as RouteHandlerMethod,
    preParsing(rawRequest, _reply, _payload, done) {
      const request = rawRequest as AuthenticatedRequest
      edge.requests += 1
      mustDefer ??= isWrapped || hasLateHooks(request)
      // A body that somebody reads already would flow away while the door waits.
      if (mustDefer || request.raw.readableFlowing === true) return done()
      const sender = identifySender(edge, request)
      if (!(sender instanceof Promise)) {
        request[senderKey] = sender
        return done()
      }
      sender.then((knownSender) => {
        request[senderKey] = knownSender
        done(null, recoverBufferedBody(request.raw))
      }, done)
    },
  })
}

/** The body of one command that came whole before its client went: Node.js has it still, but lets it flow no more. */
function recoverBufferedBody(raw: IncomingMessage): Readable | undefined {
  if (!raw.destroyed || !raw.complete || raw.headers['content-type']?.toLowerCase().includes(ndjsonMediaType) === true) return undefined
  return Readable.from([(raw.read() as Buffer | null) ?? Buffer.alloc(0)], { objectMode: false })
}

/** Throws, or rejects with, 'command-unknown' and what `IdentityCache` does. */
function identifySender(edge: Edge, request: NamedRequest): Sender | Promise<Sender> {
  const { name } = request.params
  const sender = edge.identities.identify(request)
  // Of a well-formed name only the owner knows: it may have a newer version of the app.
  return isName(name)
    ? sender
    : Promise.resolve(sender).then(async (knownSender) => edge.checkCommand(name, knownSender).then(() => knownSender))
}

/** Fastify tells the hooks of a route only in its context. Where that is not found, there may be some. */
function hasLateHooks(request: FastifyRequest): boolean {
  const symbol = Object.getOwnPropertySymbols(request).find(({ description }) => description === 'fastify.context')
  const context = symbol === undefined ? undefined : (Reflect.get(request, symbol) as Readonly<Record<string, unknown>> | undefined)
  return context?.['preValidation'] !== null || context['preHandler'] !== null || (context['preParsing'] as unknown[]).length > 1
}
