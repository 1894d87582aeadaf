//! Invents values of any type that can be deserialized, so that no list of variants can be incomplete.
//!
//! Each option is `Some`, each collection has one item, and each enum takes its variants in turn. Neighbouring fields get
//! different values, so that a change of their order shows. JSON names its fields and leaves some out, so it has other [`Shape`]s.

use std::any::type_name;
use std::collections::BTreeMap;

use serde::de::value::{Error, U32Deserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};

use skep_base::types::workload::https::Cidr;

#[derive(Default)]
pub struct Inventor {
    shape: Shape,
    number: u8,
    /// Each value begins with the first number.
    counts_anew: bool,
    flag: bool,
    /// The next string is parsed as a network.
    wants_network: bool,
    /// By the type name of each enum that was met: how many values it has had, and how many variants it has.
    enums: BTreeMap<&'static str, (usize, usize)>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Shape {
    /// Flags are set and clear in turn.
    #[default]
    Alternating,
    /// Every flag is set, so that no field is left out.
    Full,
    /// Flags are clear, and options, collections and strings are empty.
    Sparse,
}

impl Inventor {
    pub fn new(shape: Shape) -> Self {
        Self { shape, ..Self::default() }
    }

    /// Makes the numbers in a value independent of the values before it, so that a new variant changes no other.
    pub fn counting_anew(self) -> Self {
        Self { counts_anew: true, ..self }
    }

    /// At least one value. Together with the earlier values they have every variant of every enum in `T`.
    pub fn values<T: DeserializeOwned>(&mut self) -> Vec<T> {
        let mut values = Vec::new();
        while values.is_empty() || self.enums.values().any(|(uses, variants)| uses < variants) {
            let before = self.variants_used();
            if self.counts_anew {
                self.number = 0;
            }
            let value = T::deserialize(&mut *self).unwrap();
            if values.is_empty() || self.variants_used() > before {
                values.push(value);
            }
        }
        values
    }

    fn variants_used(&self) -> usize {
        self.enums.values().map(|(uses, variants)| uses.min(variants)).sum()
    }

    /// From 1 to 31, which is also valid as the length of a network's prefix.
    fn number(&mut self) -> u8 {
        self.number = self.number % 31 + 1;
        self.number
    }

    fn flag(&mut self) -> bool {
        self.flag = !self.flag;
        match self.shape {
            Shape::Alternating => self.flag,
            Shape::Full => true,
            Shape::Sparse => false,
        }
    }

    fn string(&mut self) -> String {
        if self.wants_network {
            format!("10.0.{}.0/24", self.number())
        } else if self.shape == Shape::Sparse {
            String::new()
        } else {
            format!("s{}", self.number())
        }
    }

    /// Returns the number of items in a collection or an option.
    fn length(&self) -> usize {
        usize::from(self.shape != Shape::Sparse)
    }
}

type Invented<'de, V> = Result<<V as Visitor<'de>>::Value, Error>;
type Names = &'static [&'static str];

/// Defines methods of `Deserializer`. The parentheses have the parameters before the visitor.
macro_rules! methods {
    ($self:ident, $visitor:ident; $($name:ident($($parameter:tt: $type:ty),*) => $body:expr;)*) => {
        $(fn $name<V: Visitor<'de>>($self, $($parameter: $type,)* $visitor: V) -> Invented<'de, V> { $body })*
    };
}

impl<'de> Deserializer<'de> for &mut Inventor {
    type Error = Error;

    serde::forward_to_deserialize_any!(i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char identifier ignored_any);

    methods! { self, visitor;
        deserialize_any() => visitor.visit_u8(self.number());
        deserialize_bool() => visitor.visit_bool(self.flag());
        deserialize_str() => self.deserialize_string(visitor);
        deserialize_string() => visitor.visit_string(self.string());
        deserialize_bytes() => self.deserialize_byte_buf(visitor);
        deserialize_byte_buf() => visitor.visit_byte_buf(format!("b{}", self.number()).into_bytes());
        deserialize_option() => if self.length() == 0 { visitor.visit_none() } else { visitor.visit_some(self) };
        deserialize_unit() => visitor.visit_unit();
        deserialize_unit_struct(_: &'static str) => visitor.visit_unit();
        deserialize_newtype_struct(_: &'static str) => visitor.visit_newtype_struct(self);
        deserialize_seq() => visitor.visit_seq(Items { left: self.length(), inventor: self });
        deserialize_tuple(left: usize) => visitor.visit_seq(Items { inventor: self, left });
        deserialize_tuple_struct(_: &'static str, length: usize) => self.deserialize_tuple(length, visitor);
        deserialize_struct(_: &'static str, fields: Names) => self.deserialize_tuple(fields.len(), visitor);
        deserialize_map() => visitor.visit_map(Items { left: self.length(), inventor: self });
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &'static str, names: Names, visitor: V) -> Invented<'de, V> {
        let (uses, variants) = self.enums.entry(type_name::<V::Value>()).or_insert((0, names.len()));
        let index = (*uses % *variants) as u32;
        *uses += 1;
        visitor.visit_enum(Variant { inventor: self, index })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Items<'a> {
    inventor: &'a mut Inventor,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        self.inventor.wants_network = type_name::<S::Value>().contains(type_name::<Cidr>());
        seed.deserialize(&mut *self.inventor).map(Some)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.inventor)
    }
}

struct Variant<'a> {
    inventor: &'a mut Inventor,
    index: u32,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::<Error>::new(self.index))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.inventor)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Invented<'de, V> {
        self.inventor.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Invented<'de, V> {
        self.tuple_variant(fields.len(), visitor)
    }
}
