/** Follows the declarations of every entry, from its functions and classes to all that a user passes and gets. */
import path from 'node:path'
import ts from 'typescript'
import { entriesOf, isForeign, isPrivate, resolved } from '../compatibility/surface/declarations.ts'
import { root } from '../structure/tree.ts'

/** A user passes it to Headrace, or gets it from Headrace. */
type Direction = 'passed' | 'got'

export interface Findings {
  /** Types that a user gets, and that the compiler cannot name in the user's declarations, with the names that lead there. */
  readonly unnamed: Map<string, readonly string[]>
  /** Optional members of what a user passes that refuse `undefined`. */
  readonly exact: Map<ts.Node, string>
  /** Names of all types that were followed. */
  readonly followed: Set<string>
  /** Names of the values of each entry. */
  readonly values: Map<string, readonly string[]>
}

const options: ts.CompilerOptions = { module: ts.ModuleKind.NodeNext, noLib: true, types: [] }
const host: ts.CompilerHost = { ...ts.createCompilerHost(options), jsDocParsingMode: ts.JSDocParsingMode.ParseNone }

/** `closed` has the names of the types whose members are not followed, by the way on which they are met. */
export function publicTypes(closed: Readonly<Record<Direction, readonly string[]>>): Findings {
  const entries = entriesOf(root)
  // Without the types of Node.js and of other packages, which take most of the time to read.
  const program = ts.createProgram([...entries.values()], options, {
    ...host,
    getSourceFile: (name, ...rest) => (name.includes('/node_modules/') ? undefined : host.getSourceFile(name, ...rest)),
  })
  const checker = program.getTypeChecker()
  const findings: Findings = { unnamed: new Map(), exact: new Map(), followed: new Set(), values: new Map() }
  const target = (symbol: ts.Symbol): ts.Symbol => resolved(checker, symbol)
  const moduleOf = (file: ts.SourceFile | undefined): ts.Symbol => checker.getSymbolAtLocation(file as ts.SourceFile) as ts.Symbol
  const exportsOf = (module: ts.Symbol): ts.Symbol[] => checker.getExportsOfModule(module).map(target)
  const offered = [...entries].map(([name, file]) => {
    const module = moduleOf(program.getSourceFile(file))
    return { name, module, symbols: exportsOf(module) }
  })
  const ofAny = new Set(offered.flatMap(({ symbols }) => symbols))
  /** The names that have led to the node that is followed. */
  const typePath: string[] = []
  const seen = { passed: new Set<ts.Node>(), got: new Set<ts.Node>() }

  /** `returnedBy` is the entry whose function returns this very type: a program may import no other entry. */
  function follow(node: ts.Node | undefined, direction: Direction, returnedBy?: (typeof offered)[number]): void {
    if (node === undefined || isForeign(node) || (returnedBy === undefined && seen[direction].has(node))) return
    seen[direction].add(node)
    // A constructor is for users only where an entry exports the class as a value.
    if (isPrivate(node as ts.Declaration) || (ts.isConstructorDeclaration(node) && typePath.length > 0)) return
    if (direction === 'passed' && refusesUndefined(node)) findings.exact.set(node, `${placeOf(node)}: ${node.getText()}`)
    if (ts.isFunctionLike(node)) {
      for (const { type } of node.parameters) follow(type, direction === 'got' ? 'passed' : 'got')
      for (const { constraint } of node.typeParameters ?? []) follow(constraint, direction === 'got' ? 'passed' : 'got')
      follow(node.type, direction, returnedBy)
    } else if (
      ts.isTypeReferenceNode(node) ||
      ts.isExpressionWithTypeArguments(node) ||
      ts.isImportTypeNode(node) ||
      ts.isTypeQueryNode(node)
    ) {
      const name = ts.isTypeReferenceNode(node)
        ? node.typeName
        : ts.isImportTypeNode(node)
          ? node.qualifier
          : ts.isTypeQueryNode(node)
            ? node.exprName
            : node.expression
      const symbol = name && checker.getSymbolAtLocation(name)
      // The compiler writes the name of a type, and not what that type extends.
      const isNamed = !ts.isTypeQueryNode(node) && ts.findAncestor(node, ts.isHeritageClause) === undefined
      if (symbol !== undefined) followSymbol(target(symbol), direction, isNamed, returnedBy)
      for (const argument of node.typeArguments ?? []) follow(argument, direction, returnedBy)
    } else if (!ts.isTypeParameterDeclaration(node)) ts.forEachChild(node, (child) => follow(child, direction, returnedBy))
  }

  function followSymbol(symbol: ts.Symbol, direction: Direction, isNamed: boolean, returnedBy?: (typeof offered)[number]): void {
    for (const declaration of (symbol.declarations ?? []).filter((each) => !isForeign(each))) {
      if (ts.isTypeParameterDeclaration(declaration)) continue
      findings.followed.add(symbol.name)
      const isWrittenOut = ts.isTypeAliasDeclaration(declaration) && !exportsOf(moduleOf(declaration.getSourceFile())).includes(symbol)
      if (direction === 'got' && isNamed && !isWrittenOut && !(returnedBy?.symbols.includes(symbol) ?? ofAny.has(symbol)))
        findings.unnamed.set(`${returnedBy?.name ?? 'an entry'} must export ${symbol.name} of ${placeOf(declaration)}`, [...typePath])
      typePath.push(symbol.name)
      if (!closed[direction].includes(symbol.name)) follow(declaration, direction)
      typePath.pop()
    }
  }

  function refusesUndefined(node: ts.Node): boolean {
    if (ts.isTypeReferenceNode(node) || ts.isExpressionWithTypeArguments(node)) return node.getText().startsWith('Partial<')
    if (ts.isMethodSignature(node)) return node.questionToken !== undefined
    if (!(ts.isPropertySignature(node) || ts.isMappedTypeNode(node)) || node.type === undefined) return false
    if (node.questionToken === undefined || node.questionToken.kind === ts.SyntaxKind.MinusToken) return false
    const choices = ts.isUnionTypeNode(node.type) ? node.type.types : [node.type]
    return !choices.some(({ kind }) => kind === ts.SyntaxKind.UndefinedKeyword || kind === ts.SyntaxKind.UnknownKeyword)
  }

  for (const entry of offered) {
    const values = checker.getPropertiesOfType(checker.getTypeOfSymbol(entry.module))
    findings.values.set(
      entry.name,
      values.map(({ name }) => name),
    )
    for (const value of values)
      for (const declaration of target(value).declarations ?? []) {
        if (!ts.isClassDeclaration(declaration)) follow(declaration, 'got', entry)
        else if (!closed.got.includes(value.name)) follow(declaration, 'got')
        else follow(declaration.members.find(ts.isConstructorDeclaration), 'got')
      }
  }
  return findings
}

function placeOf(node: ts.Node): string {
  const owner = ts.findAncestor(node.parent, (each) => 'name' in each && ts.isSourceFile(each.parent)) as ts.NamedDeclaration | undefined
  return `${path.relative(root, node.getSourceFile().fileName)}${owner?.name === undefined ? '' : ` ${owner.name.getText()}`}`
}
