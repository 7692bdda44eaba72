/** The part of the `cookie` package that is used here. Version 0.7 has no type declarations. */
declare module "cookie" {
  export function serialize(name: string, value: string, options?: object): string;
}
