/** The response to the last call of the API page. */
import type { ConsoleCallResult } from '../../../../edge/console/contract.ts'
import { Code } from '../../components/code.tsx'
import { Badge, Card } from '../../components/layout.tsx'
import { Empty, Notice, type Tone } from '../../components/states.tsx'
import { type ApiError, parseOrUndefined } from '../../state/api.ts'
import { linkTo } from '../../state/route.ts'
import { formatMs } from '../../format.ts'
import type { Call } from './call.ts'
import type { Field } from './fields.ts'

export type Sent = { readonly call: Call } & ({ readonly result: ConsoleCallResult } | { readonly error: ApiError })

/** The members of an outcome or a problem document that the page uses. */
interface ResponseDocument {
  readonly status?: unknown
  readonly code?: unknown
  readonly issues?: readonly { readonly path: string; readonly message: string }[]
}

const documentOf = ({ body }: ConsoleCallResult): ResponseDocument => (parseOrUndefined(body) ?? {}) as ResponseDocument

/** Returns the reason why the app's schema has refused the value of a field, or null. */
export function issueOf(sent: Sent | 'sending' | null, field: Field): string | null {
  if (sent === null || sent === 'sending' || !('result' in sent) || sent.result.status !== 400) return null
  const name = field.path.join('.')
  return documentOf(sent.result).issues?.find(({ path }) => name === '' || path === name || path.startsWith(`${name}.`))?.message ?? null
}

export function Response({ sent }: { readonly sent: Sent | 'sending' | null }) {
  return (
    <Card title="Response">
      {sent === null || sent === 'sending' ? (
        <Empty icon="forward" title={sent === null ? 'Nothing has been sent yet' : 'Waiting for the response…'} />
      ) : 'error' in sent ? (
        <Notice tone="bad">
          {sent.error.message}{' '}
          {sent.error.code === 'unreachable' &&
            sent.call.kind === 'command' &&
            'The command may have been applied. It is safe to send it again with the same id.'}
        </Notice>
      ) : (
        <div class="card-body">
          <Code label="the response" text={sent.result.body} isJson />
          {sent.call.kind === 'command' && typeof documentOf(sent.result).status === 'string' && (
            <a href={linkTo('commands', { command: sent.call.name, id: sent.call.id })}>Find this command</a>
          )}
        </div>
      )}
    </Card>
  )
}

/** Says in a word how the last call ended. */
export function Status({ sent }: { readonly sent: Sent | 'sending' | null }) {
  return (
    <div role="status">
      {sent !== null && sent !== 'sending' && ('result' in sent ? <ResultBadge {...sent} /> : <Badge tone="bad">no response</Badge>)}
    </div>
  )
}

function ResultBadge({ call, result }: { readonly call: Call; readonly result: ConsoleCallResult }) {
  const { status, code } = call.kind === 'query' && result.status === 200 ? { status: 'OK', code: null } : documentOf(result)
  const word = typeof status === 'string' ? status : typeof code === 'string' ? code : ''
  const tone: Tone = result.status >= 400 ? 'bad' : word === 'rejected' ? 'warn' : result.status === 202 ? 'info' : 'good'
  return (
    <>
      <Badge tone={tone}>
        {result.status} {word}
      </Badge>{' '}
      <span class="muted">{formatMs(result.ms)}</span>
    </>
  )
}
