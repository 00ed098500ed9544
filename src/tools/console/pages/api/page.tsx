/** Lists the app's commands and queries, and shows the form of the chosen one. */
import type { ConsoleApp } from '../../../../edge/console/contract.ts'
import { PageHeading } from '../../components/layout.tsx'
import { Empty, Loaded } from '../../components/states.tsx'
import { get } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo, type Route } from '../../state/route.ts'
import type { Schema } from './fields.ts'
import { Operation } from './operation.tsx'

interface OpenApi {
  readonly paths: Readonly<Record<string, Partial<Record<'get' | 'post', { readonly summary?: string }>>>>
  readonly components: { readonly schemas: Readonly<Record<string, Schema>> }
}

export function ApiPage({ app, parameters }: { readonly app: ConsoleApp; readonly parameters: Route['parameters'] }) {
  const resource = useResource('openapi', 15_000, () => get<OpenApi>('openapi.json'))
  const lists = [
    { kind: 'command', title: 'Commands', names: app.commands },
    { kind: 'query', title: 'Queries', names: app.queries },
  ] as const
  const all = lists.flatMap(({ kind, names }) => names.map((name) => ({ kind, name })))
  const chosen = all.find(({ kind, name }) => parameters[kind] === name) ?? all[0]
  return (
    <>
      <PageHeading title="API" about="Call the app as a client would. A command that you send here is real." />
      {chosen === undefined ? (
        <Empty icon="code" title="This app has no public commands or queries" />
      ) : (
        <div class="api">
          <nav aria-label="Commands and queries">
            {lists.map(
              ({ kind, title, names }) =>
                names.length > 0 && (
                  <div key={kind}>
                    <h2>{title}</h2>
                    {names.map((name) => (
                      <a key={name} href={linkTo('api', { [kind]: name })} aria-current={kind === chosen.kind && name === chosen.name}>
                        {name}
                      </a>
                    ))}
                  </div>
                ),
            )}
          </nav>
          <div class="stack">
            <Loaded resource={resource}>
              {({ paths, components }) => {
                const { kind, name } = chosen
                const schema = components.schemas[`${name}.input`] ?? {}
                const summary = (kind === 'command' ? paths[`/commands/${name}`]?.post : paths[`/queries/${name}`]?.get)?.summary
                const key = JSON.stringify([kind, name, schema])
                return <Operation key={key} draftKey={key} {...{ app, kind, name, summary, schema }} />
              }}
            </Loaded>
          </div>
        </div>
      )}
    </>
  )
}
