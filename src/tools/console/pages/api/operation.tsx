/** The form of one command or query, with its response and with the same call as code. */
import { useEffect, useMemo, useRef } from 'preact/hooks'
import type { ConsoleApp, ConsoleCallResult } from '../../../../edge/console/contract.ts'
import { Code } from '../../components/code.tsx'
import { Card, Choice } from '../../components/layout.tsx'
import { asApiError, parseOrUndefined, post } from '../../state/api.ts'
import { useRemembered } from '../../state/remembered.ts'
import { type Call, clientCodeOf, curlOf, requestOf } from './call.ts'
import { type Field, fieldsOf, inputOf, type Schema, textsOf } from './fields.ts'
import { FormField, textField } from './form-field.tsx'
import { issueOf, Response, type Sent, Status } from './response.tsx'

interface OperationProps extends Pick<Call, 'kind' | 'name'> {
  /** The name under which the form's state is remembered. */
  readonly draftKey: string
  readonly app: ConsoleApp
  readonly summary: string | undefined
  readonly schema: Schema
}

const wholeInput: readonly Field[] = fieldsOf({})
const newId = (): string => `console-${crypto.getRandomValues(new BigUint64Array(1))[0]?.toString(36)}`

export function Operation({ app, kind, name, summary, schema, draftKey }: OperationProps) {
  const formFields = useMemo(() => fieldsOf(schema), [schema])
  const [isJson, setJson] = useRemembered(`editor ${draftKey}`, () => false)
  const fields = isJson ? wholeInput : formFields
  const [texts, setTexts] = useRemembered(`texts ${draftKey}`, () => fields.map(({ sample }) => sample))
  const [freshId, setFreshId] = useRemembered(`fresh id ${draftKey}`, newId)
  const [typedId, setTypedId] = useRemembered(`typed id ${draftKey}`, () => '')
  const [sent, setSent] = useRemembered<Sent | 'sending' | null>(`sent ${draftKey}`, () => null)
  const [headers, setHeaders] = useRemembered<Call['headers']>('headers', () => ({}))
  const [language, setLanguage] = useRemembered<'curl' | 'client'>('language', () => 'curl')
  const form = useRef<HTMLFormElement>(null)
  useEffect(() => form.current?.querySelector<HTMLElement>('[aria-invalid="true"]')?.focus(), [sent])

  const { input, problems } = inputOf(fields, texts)
  const isReadable = problems.every((problem) => problem === null)
  const givenHeaders = Object.entries(headers).flatMap(([header, value]) => (value.trim() === '' ? [] : [[header, value.trim()]]))
  const call: Call = { kind, name, input, id: typedId.trim() || freshId, headers: Object.fromEntries(givenHeaders) }
  const isUnidentified = sent !== null && sent !== 'sending' && 'result' in sent && sent.result.status === 401
  const shownHeaders = givenHeaders.length > 0 ? call.headers : Object.fromEntries(app.identityHeaders.map((header) => [header, '…']))

  const switchTo = (wantsJson: boolean): void => {
    if (wantsJson === isJson) return
    setTexts(wantsJson ? [JSON.stringify(input, null, 2)] : textsOf(formFields, parseOrUndefined(texts[0] ?? '')))
    setJson(wantsJson)
  }
  const send = async (): Promise<void> => {
    setSent('sending')
    try {
      const result = await post<ConsoleCallResult>('call', requestOf(call))
      setSent({ call, result })
      // After a 503 or without a response, the id stays, so that sending again cannot apply the command twice.
      if (result.status !== 503) setFreshId(newId())
    } catch (error) {
      setSent({ call, error: asApiError(error) })
    }
  }
  const submit = (event: Event): void => {
    event.preventDefault()
    if (isReadable && sent !== 'sending') void send()
  }

  return (
    <div class="columns">
      <Card
        title={<span class="mono">{name}</span>}
        about={summary}
        tools={
          <Choice
            label="Editor"
            options={[
              [false, 'Form'],
              [true, 'JSON'],
            ]}
            value={isJson}
            onChange={switchTo}
          />
        }
      >
        <form class="card-body" onSubmit={submit} ref={form} noValidate>
          {app.identityHeaders.map((header) => (
            <FormField
              key={header}
              field={textField(header, 'header that identifies the caller')}
              text={headers[header] ?? ''}
              problem={isUnidentified ? "Enter a caller's credentials, as the app's identify expects them." : null}
              onInput={(text) => setHeaders({ ...headers, [header]: text })}
            />
          ))}
          {fields.map((field, index) => (
            <FormField
              key={field.path.join('.')}
              field={field}
              text={texts[index] ?? ''}
              problem={problems[index] ?? issueOf(sent, field)}
              onInput={(text) => setTexts(texts.with(index, text))}
            />
          ))}
          {kind === 'command' && (
            <FormField
              field={textField('Idempotency-Key', 'an id is applied only once')}
              placeholder={freshId}
              text={typedId}
              onInput={setTypedId}
            />
          )}
          <div class="actions">
            <button type="submit" class="button primary" aria-disabled={!isReadable || sent === 'sending'}>
              {kind === 'command' ? 'Send command' : 'Run query'}
            </button>
            <Status sent={sent} />
          </div>
        </form>
      </Card>
      <div class="stack">
        <Response sent={sent} />
        <Card
          title="The same call in code"
          tools={
            <Choice
              label="Language"
              options={[
                ['curl', 'curl'],
                ['client', 'headrace/client'],
              ]}
              value={language}
              onChange={setLanguage}
            />
          }
        >
          <div class="card-body">
            <Code
              label="the code"
              text={(language === 'curl' ? curlOf : clientCodeOf)({ ...call, headers: shownHeaders }, urlOfCallers(app))}
            />
          </div>
        </Card>
      </div>
    </div>
  )
}

function urlOfCallers({ callersUrl }: ConsoleApp): string {
  if (callersUrl === null) return location.origin + location.pathname.replace(/\/console\/$/, '')
  return callersUrl.replace('//0.0.0.0:', `//${location.hostname}:`)
}
